//! Gradients for a shard that is assigned to another trainer.

use crate::common::*;
use raftgrid_proto::v1::{Command_oneof_kind as Kind, *};
use raftgrid_state_machine::views;

const JOB: &str = "digits";

fn leased() -> (World, Vec<u64>) {
    let mut world = World::with_nodes();
    let epochs = world.training(JOB, |train| {
        train.shards = 2;
        train.trainers = 3;
        train.rounds = 10;
    });
    world.ok(assign_shards(JOB, 0, vec![lease(0, &trainer(JOB, 0), epochs[0], false)]));
    (world, epochs)
}

fn ledger(world: &World) -> (Vec<ContributionRow>, Vec<AssignmentRow>, u64) {
    let rows = views::contributions(&world.rows, JOB, 0).expect("memory");
    (rows, world.assignments(JOB, 0), world.job(JOB).rejected)
}

#[test]
fn a_gradient_for_the_shard_of_another_trainer_is_stale() {
    let (mut world, epochs) = leased();
    let before = ledger(&world);
    for attempt in 0..3 {
        let reply = world.gradient(JOB, 0, 0, 1, epochs[1], &format!("forged {attempt}"));
        assert_eq!(reply.outcome, Outcome::STALE, "{}", reply.message);
        assert!(
            reply.message.contains(&format!("assigned to {}", trainer(JOB, 0))),
            "{}",
            reply.message
        );
        let reply = world.run(reject(JOB, 0, 0, 1, epochs[1], &format!("nan {attempt}")));
        assert_eq!(reply.outcome, Outcome::STALE, "{}", reply.message);
    }
    assert_eq!(ledger(&world), before);
    assert_eq!(world.job(JOB).stale, 6);
    assert_eq!(world.gradient(JOB, 0, 0, 0, epochs[0], "good").outcome, Outcome::OK);
    // The shard is accepted now. A trainer that never had it still can't send for it.
    let before = ledger(&world);
    for text in ["good", "other"] {
        let reply = world.gradient(JOB, 0, 0, 1, epochs[1], text);
        assert_eq!(reply.outcome, Outcome::STALE, "{}", reply.message);
        assert!(
            reply.message.contains(&format!("given by {}", trainer(JOB, 0))),
            "{}",
            reply.message
        );
    }
    assert_eq!(ledger(&world), before);
    assert_eq!((world.job(JOB).mismatches, world.job(JOB).compared), (0, 0));
}

#[test]
fn rejections_for_the_shard_of_another_trainer_do_not_count() {
    let (mut world, epochs) = leased();
    for worker in [1, 2] {
        world.run(reject(JOB, 0, 0, worker, epochs[worker as usize], "nan"));
    }
    assert_eq!(world.job(JOB).phase, JobPhase::JOB_RUNNING);
}

#[test]
fn a_second_computation_that_was_leased_is_compared() {
    let (mut world, epochs) = leased();
    world.ok(assign_shards(JOB, 0, vec![lease(0, &trainer(JOB, 1), epochs[1], true)]));
    assert_eq!(world.gradient(JOB, 0, 0, 0, epochs[0], "good").outcome, Outcome::OK);
    assert_eq!(world.gradient(JOB, 0, 0, 1, epochs[1], "good").outcome, Outcome::DUPLICATE);
    assert_eq!(world.job(JOB).compared, 1);
}

#[test]
fn a_gradient_still_counts_after_an_extension() {
    let mut world = World::with_nodes();
    let epochs = world.training(JOB, |train| {
        train.shards = 2;
        train.trainers = 3;
        train.rounds = 10;
        train.round_deadline_ms = 1_000;
        train.min_contributions = 2;
        train.extensions_max = 1;
    });
    world.ok(assign_shards(JOB, 0, vec![lease(0, &trainer(JOB, 0), epochs[0], false)]));
    world.now_ms += 1_000;
    world.ok(Kind::extend_round(ExtendRound {
        job_id: JOB.into(),
        round: 0,
        ..ExtendRound::default()
    }));
    world.ok(assign_shards(JOB, 0, vec![lease(0, &trainer(JOB, 1), epochs[1], false)]));
    assert_eq!(
        world.gradient(JOB, 0, 0, 0, epochs[0], "slow").outcome,
        Outcome::OK,
        "the first valid one counts"
    );
    assert_eq!(world.gradient(JOB, 0, 0, 1, epochs[1], "slow").outcome, Outcome::DUPLICATE);
}
