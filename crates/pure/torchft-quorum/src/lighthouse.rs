//! The state of one lighthouse during one term of a leader.

use std::collections::BTreeMap;
use std::sync::Arc;

use raftgrid_proto::v1::{FormedQuorum, PollQuorumRequest, QuorumRequest, QuorumSettings};

use crate::limits::MEMBERS_MAX;
use crate::requests::{check_id, covers, is_newer, member_id};

/// The replicated part of a quorum: a key with the member ids. Its revision is the quorum's number.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Membership {
    pub number: u64,
    /// Sorted. Empty before the first quorum.
    pub ids: Vec<String>,
}

impl Membership {
    /// Reads a key with one id in each line. Users can write anything to it, so this never fails.
    pub fn from_key(revision: u64, value: &[u8]) -> Self {
        let text = String::from_utf8_lossy(value);
        let valid = text.lines().filter(|id| check_id(id).is_ok());
        Self { number: revision, ids: valid.take(MEMBERS_MAX).map(str::to_owned).collect() }
    }
}

/// A quorum that no member may get yet. The leader must first store it if it has no number, and
/// then confirm that it still leads.
#[derive(Debug)]
pub struct Draft {
    /// `None`: it needs a new one.
    pub number: Option<u64>,
    requests: Vec<QuorumRequest>,
}

impl Draft {
    /// Returns the value for the lighthouse's key.
    pub fn value(&self) -> Vec<u8> {
        self.requests.iter().map(member_id).collect::<Vec<_>>().join("\n").into_bytes()
    }
}

/// The lighthouse has `MEMBERS_MAX` other members.
#[derive(Debug, PartialEq, Eq)]
pub struct Full;

#[derive(Debug)]
struct Member {
    heard_us: u64,
    /// False while this leader knows the member only from the key. It may hold a quorum of an
    /// earlier leader, which the other members must get, too.
    has_reported: bool,
    waiting: Option<Waiting>,
}

#[derive(Debug)]
struct Waiting {
    request: QuorumRequest,
    since_us: u64,
    /// An endpoint repeats a request as long as its caller waits.
    repeated_us: u64,
}

#[derive(Debug)]
pub struct Lighthouse {
    term: u64,
    /// Those of the last poll.
    settings: QuorumSettings,
    membership: Membership,
    /// The members that are alive, by id.
    members: BTreeMap<String, Member>,
    /// The newest quorum of this leader, or else the newest that an endpoint has delivered.
    last: Option<Arc<FormedQuorum>>,
    has_draft: bool,
}

impl Lighthouse {
    /// The stored members count as alive for one heartbeat timeout.
    pub fn new(now_us: u64, term: u64, membership: Membership) -> Self {
        let assumed = |id: &String| {
            (id.clone(), Member { heard_us: now_us, has_reported: false, waiting: None })
        };
        let members = membership.ids.iter().map(assumed).collect();
        Self {
            term,
            settings: QuorumSettings::default(),
            membership,
            members,
            last: None,
            has_draft: false,
        }
    }

    /// Takes a poll of this term that has passed `check_poll`. A repeated poll does no harm.
    pub fn receive(&mut self, now_us: u64, poll: &PollQuorumRequest) -> Result<(), Full> {
        self.settings = poll.get_settings().clone();
        self.expire(now_us);
        if let Some(delivered) = poll.delivered.as_ref() {
            self.learn(delivered);
        }
        for id in poll.heartbeats.iter() {
            // Heartbeats above the limit are ignored, so that those of the other members still
            // count.
            let _ = self.hear(now_us, id);
        }
        poll.request.as_ref().map_or(Ok(()), |request| self.enqueue(now_us, request))
    }

    /// Returns the quorum that answers this request, if there is one.
    pub fn answer(&self, request: &QuorumRequest) -> Option<Arc<FormedQuorum>> {
        let is_same =
            |known: &QuorumRequest| known.sequence == request.sequence && covers(known, request);
        self.last.as_ref().filter(|last| last.requests.iter().any(is_same)).cloned()
    }

    /// Returns the next quorum if it is due. Call it after `receive`. There is no further draft
    /// until `finish` or `abort`.
    pub fn begin(&mut self, now_us: u64) -> Option<Draft> {
        if self.has_draft || !self.is_due(now_us) {
            return None;
        }
        let known = &self.membership.ids;
        let mut requests: Vec<QuorumRequest> =
            self.waiting().map(|waiting| waiting.request.clone()).collect();
        if !known.is_empty() && requests.iter().any(|request| request.get_member().shrink_only) {
            requests.retain(|request| known.contains(&request.get_member().replica_id));
        }
        if requests.is_empty() {
            return None;
        }
        // torchft builds a new process group only for a new number. A failed commit needs one, too.
        let is_unchanged = requests.iter().map(member_id).eq(known.iter().map(String::as_str))
            && requests.iter().all(|request| request.get_member().commit_failures <= 0);
        let number = is_unchanged.then_some(self.membership.number);
        self.has_draft = true;
        Some(Draft { number, requests })
    }

    /// Makes the draft the answer to its requests.
    pub fn finish(&mut self, now_us: u64, unix_ms: u64, draft: Draft, number: u64) {
        self.has_draft = false;
        let ids = draft.requests.iter().map(|request| member_id(request).to_owned()).collect();
        self.membership = Membership { number, ids };
        let term = self.term;
        let requests = draft.requests.into();
        self.adopt(FormedQuorum {
            number,
            term,
            formed_us: now_us,
            unix_ms,
            requests,
            ..FormedQuorum::default()
        });
        // The join timeout starts again for those that the quorum has left out.
        for waiting in self.members.values_mut().filter_map(|member| member.waiting.as_mut()) {
            waiting.since_us = now_us;
        }
    }

    /// Gives up the draft. Its requests continue to wait.
    pub fn abort(&mut self) {
        self.has_draft = false;
    }

    /// The rules of torchft, and one more for a new leader.
    fn is_due(&self, now_us: u64) -> bool {
        if self.members.values().any(|member| !member.has_reported) {
            return false;
        }
        let waits =
            |id: &String| self.members.get(id).is_some_and(|member| member.waiting.is_some());
        if !self.membership.ids.is_empty() && self.membership.ids.iter().all(waits) {
            return true;
        }
        let count = self.waiting().count();
        let alive = self.members.len();
        let has_timed_out =
            |waiting: &Waiting| has_passed(self.settings.join_timeout_ms, waiting.since_us, now_us);
        count >= self.settings.min_members as usize
            && count > alive / 2
            && (count == alive || self.waiting().any(has_timed_out))
    }

    fn waiting(&self) -> impl Iterator<Item = &Waiting> {
        self.members.values().filter_map(|member| member.waiting.as_ref())
    }

    fn expire(&mut self, now_us: u64) {
        let timeout_ms = self.settings.heartbeat_timeout_ms;
        self.members.retain(|_, member| {
            member.waiting.take_if(|waiting| has_passed(timeout_ms, waiting.repeated_us, now_us));
            !has_passed(timeout_ms, member.heard_us, now_us)
        });
    }

    fn learn(&mut self, delivered: &FormedQuorum) {
        if !self.has_draft
            && delivered.term < self.term
            && is_newer(delivered, self.last.as_deref())
        {
            self.adopt(delivered.clone());
        }
    }

    /// Makes `quorum` the last one. Its requests wait no longer.
    fn adopt(&mut self, quorum: FormedQuorum) {
        for answered in quorum.requests.iter() {
            if let Some(member) = self.members.get_mut(member_id(answered)) {
                member.waiting.take_if(|waiting| covers(answered, &waiting.request));
            }
        }
        self.last = Some(Arc::new(quorum));
    }

    fn hear(&mut self, now_us: u64, id: &str) -> Result<&mut Member, Full> {
        if self.members.len() >= MEMBERS_MAX && !self.members.contains_key(id) {
            return Err(Full);
        }
        let new = Member { heard_us: now_us, has_reported: true, waiting: None };
        let member = self.members.entry(id.to_owned()).or_insert(new);
        member.heard_us = now_us;
        member.has_reported = true;
        Ok(member)
    }

    fn enqueue(&mut self, now_us: u64, request: &QuorumRequest) -> Result<(), Full> {
        let is_answered = self
            .last
            .as_ref()
            .is_some_and(|last| last.requests.iter().any(|known| covers(known, request)));
        let member = self.hear(now_us, member_id(request))?;
        if let Some(waiting) =
            member.waiting.as_mut().filter(|waiting| covers(&waiting.request, request))
        {
            waiting.repeated_us = now_us;
        } else if !is_answered {
            member.waiting =
                Some(Waiting { request: request.clone(), since_us: now_us, repeated_us: now_us });
        }
        Ok(())
    }
}

fn has_passed(timeout_ms: u64, since_us: u64, now_us: u64) -> bool {
    now_us.saturating_sub(since_us) / 1_000 >= timeout_ms
}
