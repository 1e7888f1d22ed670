//! Five members train while messages are lost, leaders change and members are replaced.
//!
//! As in torchft's allreduce, a member with a quorum waits until all others have that quorum, too.

use std::collections::{BTreeMap, BTreeSet};

use raftgrid_base::SplitMix64;
use raftgrid_proto::v1::{FormedQuorum, PollQuorumRequest, PollQuorumResponse, QuorumRequest};

use super::{empty_poll, request};
use crate::requests::member_id;
use crate::{Draft, Lighthouse, Membership, Session};

const SEEDS: u64 = 200;
const TICK_US: u64 = 10_000;
const ATTEMPT_TIMEOUT_US: u64 = 200_000;
/// From then on, only messages are lost.
const CALM_US: u64 = 60_000_000;
/// Each member must finish a step after this time, and before the end.
const SETTLED_US: u64 = 70_000_000;
const END_US: u64 = 80_000_000;

#[derive(Default)]
struct Leader {
    lighthouse: Option<Lighthouse>,
    draft: Option<Draft>,
}

enum Stage {
    Sent,
    Held,
    Answered(PollQuorumResponse),
    Lost,
}

struct Attempt {
    poll: PollQuorumRequest,
    /// The term of the leader that gets it.
    term: u64,
    deadline_us: u64,
    stage: Stage,
}

#[derive(Default)]
enum Phase {
    #[default]
    Computing,
    Asking(QuorumRequest),
    Reducing(FormedQuorum),
}

/// A member with its endpoint.
#[derive(Default)]
struct Trainer {
    id: String,
    phase: Phase,
    session: Session,
    heartbeat: Option<Attempt>,
    call: Option<Attempt>,
    stepped_us: u64,
}

struct World {
    random: SplitMix64,
    now_us: u64,
    /// The settings of all polls.
    template: PollQuorumRequest,
    /// A planted bug: endpoints don't tell a new leader about their quorum.
    hides_quorums: bool,
    /// The last one leads. The others have been deposed, and don't know it.
    leaders: Vec<Leader>,
    stored: Membership,
    /// Makes ids and sequences unique.
    counter: u64,
    members_by_number: BTreeMap<u64, Vec<String>>,
    /// By sequence: the delivered quorum that contains the request.
    promised: BTreeMap<u64, FormedQuorum>,
    /// The sequences of the calls that have returned.
    returned: BTreeSet<u64>,
}

impl World {
    fn new(seed: u64, hides_quorums: bool) -> Self {
        let mut random = SplitMix64::new(seed);
        let join_timeout_ms = if random.one_in(2) { 100 } else { 60_000 };
        Self {
            random,
            now_us: 0,
            template: empty_poll(3, join_timeout_ms),
            hides_quorums,
            leaders: vec![Leader::default()],
            stored: Membership::default(),
            counter: 0,
            members_by_number: BTreeMap::new(),
            promised: BTreeMap::new(),
            returned: BTreeSet::new(),
        }
    }

    fn run(mut self) -> Result<(), String> {
        let mut trainers: Vec<Trainer> =
            (0..5).map(|_| Trainer { id: self.new_id(), ..Trainer::default() }).collect();
        while self.now_us < END_US {
            self.now_us += TICK_US;
            let has_formed = self.step_leader();
            // Leaders fail most often while their answers are on the way.
            if self.has_fault(if has_formed { 10 } else { 300 }) {
                self.leaders.push(Leader::default());
            }
            trainers.iter_mut().try_for_each(|trainer| self.step_trainer(trainer))?;
        }
        match trainers.iter().find(|trainer| trainer.stepped_us < SETTLED_US) {
            Some(trainer) => Err(format!("{} waits forever", trainer.id)),
            None => Ok(()),
        }
    }

    fn has_fault(&mut self, one_in: u64) -> bool {
        self.now_us < CALM_US && self.random.one_in(one_in)
    }

    fn new_id(&mut self) -> String {
        self.counter += 1;
        format!("member {}", self.counter)
    }

    /// Stores or confirms the leader's draft. Returns whether a quorum was formed.
    fn step_leader(&mut self) -> bool {
        let leader = self.leaders.last_mut().expect("there is one");
        let Some(mut draft) = leader.draft.take_if(|_| self.random.one_in(2)) else { return false };
        if let Some(number) = draft.number {
            leader.lighthouse.as_mut().expect("it made the draft").finish(
                self.now_us,
                0,
                draft,
                number,
            );
            return true;
        }
        self.stored = Membership::from_key(self.stored.number + 1, &draft.value());
        draft.number = Some(self.stored.number);
        leader.draft = Some(draft);
        false
    }

    fn step_trainer(&mut self, trainer: &mut Trainer) -> Result<(), String> {
        if trainer.heartbeat.is_none() && self.random.one_in(5) {
            let mut poll = self.template.clone();
            poll.heartbeats.push(trainer.id.clone());
            trainer.heartbeat = Some(self.send(poll, &trainer.session));
        }
        self.advance(&mut trainer.heartbeat, &mut trainer.session);
        if let Some(quorum) = self.advance(&mut trainer.call, &mut trainer.session) {
            let Phase::Asking(call) = &trainer.phase else {
                unreachable!("only a call gets a quorum")
            };
            self.check(call, &quorum)?;
            trainer.phase = Phase::Reducing(quorum);
        }
        match &trainer.phase {
            Phase::Computing if self.random.one_in(4) => {
                self.counter += 1;
                let mut call = request(&trainer.id, self.counter);
                call.mut_member().commit_failures = i64::from(self.random.one_in(50));
                trainer.phase = Phase::Asking(call);
            }
            Phase::Asking(call) if trainer.call.is_none() => {
                let mut poll = self.template.clone();
                poll.set_request(call.clone());
                trainer.call = Some(self.send(poll, &trainer.session));
            }
            Phase::Reducing(quorum)
                if quorum.requests.iter().all(|it| self.returned.contains(&it.sequence)) =>
            {
                trainer.phase = Phase::Computing;
                trainer.stepped_us = self.now_us;
                if self.has_fault(200) {
                    trainer.id = self.new_id();
                }
            }
            _ => {}
        }
        Ok(())
    }

    fn send(&mut self, mut poll: PollQuorumRequest, session: &Session) -> Attempt {
        session.prepare(&mut poll);
        if self.hides_quorums {
            poll.clear_delivered();
        }
        let term = (self.leaders.len() as u64 - u64::from(self.random.one_in(10))).max(1);
        Attempt { poll, term, deadline_us: self.now_us + ATTEMPT_TIMEOUT_US, stage: Stage::Sent }
    }

    /// Moves an attempt on by at most one stage. Returns the quorum that its member gets.
    fn advance(
        &mut self,
        open: &mut Option<Attempt>,
        session: &mut Session,
    ) -> Option<FormedQuorum> {
        let mut attempt = open.take().filter(|attempt| self.now_us < attempt.deadline_us)?;
        if self.random.one_in(2) {
            attempt.stage = match std::mem::replace(&mut attempt.stage, Stage::Lost) {
                _ if self.random.one_in(30) => Stage::Lost,
                Stage::Sent => self.arrive(&attempt),
                Stage::Held => self.respond(&attempt),
                Stage::Answered(response) => return session.accept(&attempt.poll, response),
                Stage::Lost => Stage::Lost,
            };
        }
        *open = Some(attempt);
        None
    }

    fn arrive(&mut self, attempt: &Attempt) -> Stage {
        let term = attempt.term;
        let now_us = self.now_us;
        let leads = term == self.leaders.len() as u64;
        let leader = &mut self.leaders[term as usize - 1];
        if attempt.poll.term != term {
            let response = PollQuorumResponse { term, ..PollQuorumResponse::default() };
            return if leads { Stage::Answered(response) } else { Stage::Lost };
        }
        let lighthouse = leader
            .lighthouse
            .get_or_insert_with(|| Lighthouse::new(now_us, term, self.stored.clone()));
        assert_eq!(lighthouse.receive(now_us, &attempt.poll), Ok(()));
        if let Some(draft) = lighthouse.begin(now_us) {
            leader.draft = Some(draft);
        }
        Stage::Held
    }

    fn respond(&self, attempt: &Attempt) -> Stage {
        let lighthouse =
            self.leaders[attempt.term as usize - 1].lighthouse.as_ref().expect("it holds the poll");
        let mut response =
            PollQuorumResponse { term: attempt.term, ..PollQuorumResponse::default() };
        if let Some(request) = attempt.poll.request.as_ref() {
            let Some(quorum) = lighthouse.answer(request) else { return Stage::Held };
            response.set_quorum(FormedQuorum::clone(&quorum));
        }
        Stage::Answered(response)
    }

    fn check(&mut self, call: &QuorumRequest, quorum: &FormedQuorum) -> Result<(), String> {
        assert!(quorum.requests.contains(call));
        self.returned.insert(call.sequence);
        let ids: Vec<String> =
            quorum.requests.iter().map(|request| member_id(request).to_owned()).collect();
        if *self.members_by_number.entry(quorum.number).or_insert_with(|| ids.clone()) != ids {
            return Err(format!("number {} stands for two memberships", quorum.number));
        }
        for request in quorum.requests.iter() {
            if *self.promised.entry(request.sequence).or_insert_with(|| quorum.clone()) != *quorum {
                return Err(format!("a call of {} is in two quorums", member_id(request)));
            }
        }
        Ok(())
    }
}

#[test]
fn all_members_get_the_same_quorum_and_none_waits_forever() {
    for seed in 0..SEEDS {
        assert_eq!(World::new(seed, false).run(), Ok(()), "seed {seed}");
    }
}

#[test]
fn the_simulation_finds_the_deadlock_if_endpoints_hide_their_quorums() {
    assert!((0..SEEDS).any(|seed| World::new(seed, true).run().is_err()));
}
