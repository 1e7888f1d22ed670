//! States of shards that several contributions name, because trainers replay the steps since.

use crate::common::*;
use raftgrid_proto::limits::REPLAYED_ROUNDS_MAX;
use raftgrid_proto::v1::{Command_oneof_kind as Kind, *};
use raftgrid_state_machine::{Change, Table, keys, views};

const JOB: &str = "digits";

struct Training {
    world: World,
    epoch: u64,
    /// The lease epoch of a second trainer.
    other_epoch: u64,
}

impl Training {
    fn new() -> Self {
        let mut world = World::with_nodes();
        let epochs = world.training(JOB, |it| {
            it.shards = 1;
            it.trainers = 2;
            it.rounds = 99;
            it.retain_rounds = 2;
        });
        Self { world, epoch: epochs[0], other_epoch: epochs[1] }
    }

    fn store(&mut self, text: &str) -> u64 {
        let state = self.world.begin("", "shard-state", text);
        self.world.ok(commit_artifact(state, text));
        state
    }

    fn send(&mut self, round: u64, state: u64, replayed_rounds: u32) -> Outcome {
        self.send_as((0, self.epoch), round, state, replayed_rounds)
    }

    fn send_as(&mut self, sender: (u32, u64), round: u64, state: u64, replayed: u32) -> Outcome {
        let (number, epoch) = sender;
        let text = format!("g{round}");
        let artifact = self.world.begin(JOB, "gradient", &text);
        let kind = gradient(JOB, round, 0, &trainer(JOB, number), epoch, artifact, &text);
        let Kind::commit_gradient(mut commit) = kind else { unreachable!() };
        let description = commit.mut_description();
        description.shard_state_artifact = state.to_string();
        description.replayed_rounds = replayed;
        self.world.run(Kind::commit_gradient(commit)).outcome
    }

    fn whole_round(&mut self, round: u64, state: u64, replayed_rounds: u32) {
        assert_eq!(self.send(round, state, replayed_rounds), Outcome::OK);
        let model = self.world.next_model(JOB, round);
        self.world.ok(Kind::commit_model(model));
    }

    fn is_kept(&self, state: u64) -> bool {
        views::find_artifact(&self.world.rows, &state.to_string()).expect("memory").is_some()
    }
}

#[test]
fn a_state_stays_until_no_kept_contribution_names_it() {
    let mut training = Training::new();
    let old = training.store("old");
    let new = training.store("new");
    (0..8).for_each(|round| training.whole_round(round, old, round as u32));
    assert!(training.is_kept(old));
    (8..11).for_each(|round| training.whole_round(round, new, round as u32 - 6));
    assert_eq!((training.is_kept(old), training.is_kept(new)), (false, true));
    assert_eq!(training.send(11, new, REPLAYED_ROUNDS_MAX + 1), Outcome::INVALID);
}

#[test]
fn a_trainer_that_stops_adds_its_newest_state_to_its_last_gradient() {
    let mut training = Training::new();
    let old = training.store("old");
    let newest = training.store("newest");
    let next = training.store("next");
    (0..3).for_each(|round| training.whole_round(round, old, round as u32));
    assert_eq!(training.send(2, newest, 0), Outcome::DUPLICATE);
    let ledger = views::contributions(&training.world.rows, JOB, 2).expect("memory");
    assert_eq!(
        (&ledger[0].later_state_artifact, training.world.job(JOB).duplicates),
        (&newest.to_string(), 0)
    );
    (3..6).for_each(|round| training.whole_round(round, next, 0));
    assert_eq!([old, newest, next].map(|state| training.is_kept(state)), [false, false, true]);
}

#[test]
fn a_round_is_kept_only_when_its_state_is_stored() {
    let mut training = Training::new();
    let first = training.store("first");
    let third = training.store("third");
    let fifth = training.store("fifth");
    (0..4).for_each(|round| training.whole_round(round, first, round as u32));
    assert_eq!(training.world.job(JOB).kept_rounds, [1]);
    training.whole_round(4, third, 2);
    assert_eq!(training.world.job(JOB).kept_rounds, [3]);
    assert_eq!(training.send(4, fifth, 0), Outcome::DUPLICATE);
    assert_eq!(training.world.job(JOB).kept_rounds.last(), Some(&5));
    training.world.check();
}

#[test]
fn the_audit_counts_a_replay_that_differs() {
    let mut training = Training::new();
    let state = training.store("old");
    let epoch = training.other_epoch;
    (0..3).for_each(|round| training.whole_round(round, state, round as u32));
    let world = &mut training.world;
    assert_eq!(
        world.gradient(JOB, 1, 0, 1, epoch, "other").outcome,
        Outcome::STALE,
        "it doesn't have the shard"
    );
    world.ok(assign_shards(JOB, 3, vec![lease(0, &trainer(JOB, 1), epoch, false)]));
    let outcomes = [0, 1, 2].map(|round| world.gradient(JOB, round, 0, 1, epoch, "other").outcome);
    assert_eq!(
        outcomes,
        [Outcome::STALE, Outcome::MISMATCH, Outcome::MISMATCH],
        "the state is that after round 0"
    );
    assert_eq!(world.audit(JOB).mismatches, 2);
}

#[test]
fn a_state_that_is_stored_rounds_later_is_inherited_and_stays() {
    let mut training = Training::new();
    let old = training.store("old");
    let late = training.store("after round 1");
    (0..3).for_each(|round| training.whole_round(round, old, round as u32));
    assert_eq!(training.send(1, late, 0), Outcome::DUPLICATE);
    (3..9).for_each(|round| training.whole_round(round, old, round as u32));
    let ledger = views::contributions(&training.world.rows, JOB, 8).expect("memory");
    let state = ledger[0].newest_state();
    assert_eq!((state.artifact, state.age), (late.to_string().as_str(), 7));
    assert_eq!([old, late].map(|state| training.is_kept(state)), [false, true]);
    training.world.check();
}

#[test]
fn a_gradient_counts_although_a_faulty_trainer_has_replaced_its_state() {
    let mut training = Training::new();
    training.world.raise_version();
    let [first, replaced, suspect] = ["first", "replaced", "suspect"].map(|it| training.store(it));
    (0..3).for_each(|round| training.whole_round(round, first, round as u32));
    assert_eq!(training.send(2, suspect, 0), Outcome::DUPLICATE);
    // In so short a training, a kept round would protect the state that is replaced.
    let removal = RemoveArtifact { artifact: replaced.to_string(), ..RemoveArtifact::default() };
    training.world.ok(Kind::remove_artifact(removal));

    let world = &mut training.world;
    let mut job = views::job_row(&world.rows, JOB).expect("memory").expect("the job exists");
    job.mut_job().faulty_nodes.push(world.task(&trainer(JOB, 0)).assigned_node_id);
    let value = protobuf::Message::write_to_bytes(&job).ok();
    world.rows.write(&[Change { table: Table::Job, key: keys::number(job.sequence), value }]);
    world.unchecked = true;

    assert_eq!(training.send_as((1, training.other_epoch), 3, replaced, 2), Outcome::OK);
    let ledger = views::contributions(&training.world.rows, JOB, 3).expect("memory");
    let state = ledger[0].newest_state();
    assert_eq!((state.artifact, state.age), (first.to_string().as_str(), 3));
}
