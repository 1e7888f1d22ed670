//! The lighthouses in the leader's memory. Each belongs to one term, so a new leader starts from
//! the keys.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::future::Future;
use std::time::Instant;

use parking_lot::Mutex;
use raftgrid_os::clock::unix_ms;
use raftgrid_proto::groups::key_prefix;
use raftgrid_torchft_quorum::{Draft, Lighthouse, Membership};

use super::pool::Gate;
use super::waiters::Waiters;
use crate::failure::{Answer, Failure, busy};
use crate::limits::{
    GROUP_LIGHTHOUSES_MAX, LIGHTHOUSE_IDLE, LIGHTHOUSES_MAX, QUORUM_POLLS_MAX, QUORUM_STREAMS_MAX,
};

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct LighthouseId {
    pub(crate) term: u64,
    pub(crate) group: String,
    pub(crate) name: String,
}

impl LighthouseId {
    /// Returns the key with the ids of its members.
    pub(crate) fn key(&self) -> String {
        format!("{}lighthouses/{}", key_prefix(&self.group), self.name)
    }
}

/// A lighthouse, and the polls that wait for its next quorum.
pub(crate) struct Hosted {
    pub(crate) lighthouse: Lighthouse,
    polls: Waiters,
    used: Instant,
}

impl Hosted {
    /// The future ends after the next `take_polls`, or when the lighthouse is forgotten.
    pub(crate) fn subscribe(&mut self) -> impl Future<Output = ()> + Unpin + use<> {
        self.polls.join()
    }

    /// Returns the subscriptions. Dropping them wakes their polls, which need the lock. So drop
    /// them outside of `Lighthouses::with`.
    #[must_use]
    pub(crate) fn take_polls(&mut self) -> Waiters {
        std::mem::take(&mut self.polls)
    }
}

pub(crate) struct Lighthouses {
    pub(crate) polls: Gate,
    /// Separate from `polls`, so that idle streams don't block heartbeats.
    pub(crate) streams: Gate,
    started: Instant,
    hosted: Mutex<BTreeMap<LighthouseId, Hosted>>,
}

impl Lighthouses {
    pub(crate) fn new() -> Self {
        let polls = Gate::new("polls of lighthouses", QUORUM_POLLS_MAX);
        let streams = Gate::new("streams of lighthouses", QUORUM_STREAMS_MAX);
        Self { polls, streams, started: Instant::now(), hosted: Mutex::default() }
    }

    pub(crate) fn contains(&self, id: &LighthouseId) -> bool {
        self.hosted.lock().contains_key(id)
    }

    /// Does nothing if another poll has already added it.
    pub(crate) fn add(&self, id: &LighthouseId, stored: Membership) -> Answer<()> {
        self.forget_unused(id.term);
        let mut hosted = self.hosted.lock();
        if hosted.contains_key(id) {
            return Ok(());
        }
        let displaced = make_room(&mut hosted, &id.group)?;
        let lighthouse = Lighthouse::new(self.now_us(), id.term, stored);
        hosted.insert(
            id.clone(),
            Hosted { lighthouse, polls: Waiters::default(), used: Instant::now() },
        );
        drop(hosted);
        // This wakes its polls, so the lock must be free.
        drop(displaced);
        Ok(())
    }

    /// Forgets the idle lighthouses, and those of terms before `term`.
    pub(crate) fn forget_unused(&self, term: u64) {
        let is_unused = |id: &LighthouseId, hosted: &mut Hosted| {
            id.term < term || hosted.used.elapsed() > LIGHTHOUSE_IDLE
        };
        let forgotten: Vec<_> = self.hosted.lock().extract_if(.., is_unused).collect();
        // This wakes their polls, so the lock must be free.
        drop(forgotten);
    }

    /// Calls `change` with the lighthouse and the time in microseconds.
    pub(crate) fn with<T>(
        &self,
        id: &LighthouseId,
        change: impl FnOnce(&mut Hosted, u64) -> T,
    ) -> Answer<T> {
        let mut all = self.hosted.lock();
        let hosted = all.get_mut(id).ok_or_else(leader_changed)?;
        hosted.used = Instant::now();
        Ok(change(hosted, self.now_us()))
    }

    fn now_us(&self) -> u64 {
        self.started.elapsed().as_micros() as u64
    }
}

/// Gives up the draft of a lighthouse when it is dropped. Access control drops the handler of a
/// stream at any point, and a draft that stays would block all further quorums.
pub(crate) struct DraftGuard<'a> {
    pub(crate) lighthouses: &'a Lighthouses,
    pub(crate) id: &'a LighthouseId,
}

impl DraftGuard<'_> {
    /// Makes the draft a quorum. The polls that wait for it came earlier, so they continue first.
    pub(crate) async fn finish(self, draft: Draft, number: u64) -> Answer<()> {
        let lighthouses = self.lighthouses;
        let id = self.id;
        std::mem::forget(self);
        let (turn, woken) = lighthouses.with(id, |hosted, now_us| {
            hosted.lighthouse.finish(now_us, unix_ms(), draft, number);
            (hosted.subscribe(), hosted.take_polls())
        })?;
        drop(woken);
        turn.await;
        Ok(())
    }
}

impl Drop for DraftGuard<'_> {
    fn drop(&mut self) {
        let _ = self.lighthouses.with(self.id, |hosted, _| hosted.lighthouse.abort());
    }
}

/// Makes room for a lighthouse of `group`, and returns the one that had its slot.
///
/// If all slots are taken, the largest group loses its least recently used lighthouse. It must keep
/// at least as many as `group` then has, or the two would take the slot from each other in turns.
fn make_room(hosted: &mut BTreeMap<LighthouseId, Hosted>, group: &str) -> Answer<Option<Hosted>> {
    let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
    for id in hosted.keys() {
        *counts.entry(id.group.as_str()).or_default() += 1;
    }
    let own = counts.get(group).copied().unwrap_or(0);
    if own >= GROUP_LIGHTHOUSES_MAX {
        return Err(busy(format!(
            "too many lighthouses (at most {GROUP_LIGHTHOUSES_MAX} of one group)"
        )));
    }
    if hosted.len() < LIGHTHOUSES_MAX {
        return Ok(None);
    }
    let ranked = hosted.iter().map(|(id, it)| (counts[id.group.as_str()], Reverse(it.used), id));
    match ranked.max().filter(|(count, ..)| *count > own + 1).map(|(.., id)| id.clone()) {
        Some(id) => Ok(hosted.remove(&id)),
        None => Err(busy(format!(
            "too many lighthouses (at most {LIGHTHOUSES_MAX}; this group has its share)"
        ))),
    }
}

pub(crate) fn leader_changed() -> Failure {
    Failure::Unavailable("the leader has changed; try again".to_owned())
}

#[cfg(test)]
mod tests {
    use raftgrid_proto::v1::PollQuorumRequest;

    use super::*;

    fn id(term: u64, group: &str, name: usize) -> LighthouseId {
        LighthouseId { term, group: group.to_owned(), name: name.to_string() }
    }

    #[test]
    fn a_group_has_its_own_keys_and_a_share_of_the_lighthouses() {
        assert_eq!(
            [id(1, "shared", 1).key(), id(1, "a", 1).key()],
            ["lighthouses/1", "groups/a/lighthouses/1"]
        );
        let lighthouses = Lighthouses::new();
        let add = |id: LighthouseId| lighthouses.add(&id, Membership::default()).is_ok();
        assert!((0..GROUP_LIGHTHOUSES_MAX).all(|name| add(id(1, "a", name))));
        assert!(!add(id(1, "a", GROUP_LIGHTHOUSES_MAX)));
        assert!(add(id(1, "b", 0)));
        assert!(add(id(2, "a", GROUP_LIGHTHOUSES_MAX)), "a new term forgets the others");
        assert!(!lighthouses.contains(&id(1, "b", 0)));
    }

    #[test]
    fn a_dropped_handler_gives_up_its_draft() {
        let lighthouses = Lighthouses::new();
        let id = id(1, "a", 1);
        lighthouses.add(&id, Membership::default()).expect("there is room");
        let mut poll = PollQuorumRequest::new();
        poll.mut_settings().set_heartbeat_timeout_ms(1_000);
        poll.mut_request().mut_member().set_replica_id("a".to_owned());
        let begins = || {
            let draft = lighthouses.with(&id, |hosted, _| {
                hosted.lighthouse.receive(0, &poll).expect("there is room");
                hosted.lighthouse.begin(0)
            });
            draft.expect("it is hosted").is_some()
        };
        assert_eq!([begins(), begins()], [true, false]);
        drop(DraftGuard { lighthouses: &lighthouses, id: &id });
        assert!(begins());
    }

    #[test]
    fn groups_that_come_late_get_an_equal_share() {
        let lighthouses = Lighthouses::new();
        let groups = ["a", "b", "c", "d"];
        let names = 0..GROUP_LIGHTHOUSES_MAX;
        let add = |id: LighthouseId| lighthouses.add(&id, Membership::default()).is_ok();
        let added =
            groups.map(|group| names.clone().take_while(|name| add(id(1, group, *name))).count());
        assert_eq!(added, [256, 256, 170, 128]);
        let kept = groups.map(|group| {
            names.clone().filter(|name| lighthouses.contains(&id(1, group, *name))).count()
        });
        assert_eq!(kept, [128; 4]);
        assert!(!add(id(1, "a", GROUP_LIGHTHOUSES_MAX)), "no group takes a slot back");
    }
}
