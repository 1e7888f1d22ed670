//! Tests that a round doesn't wait for a trainer that hangs while its worker sends heartbeats.

use raftgrid_controllers::{Action, Input};
use raftgrid_proto::v1::{AssignmentRow, CommitModel, JobRow, RoundPhase, RoundRow, ShardAssignment};

use crate::steps::world::*;

/// Each of them has its own node, and the shard with its number.
const TRAINERS: u64 = 6;
const ROUND: u64 = 5;

fn job() -> JobRow {
    let mut job = train_job(0.0);
    job.mut_job().rounds_committed = ROUND;
    job
}

fn assignment(shard: u64, trainer: u64, verify: bool, answered: bool) -> AssignmentRow {
    let (task_id, epoch) = (trainer_id(trainer), 1_001 + trainer);
    leased(&ShardAssignment { shard: shard as u32, task_id, epoch, verify, ..ShardAssignment::default() }, answered)
}

/// Writes the round, which opened at the world's start. All shards from `missing` on have answered.
fn write_round(world: &mut World, phase: RoundPhase, missing: u64, more: Vec<AssignmentRow>) {
    let row = RoundRow { opened_at_ms: CLUSTER_MS, accepted: (TRAINERS - missing) as u32, ..round_row(ROUND, phase) };
    let first = (0..TRAINERS).map(|n| assignment(n, n, false, n >= missing));
    world.assigned_round(1, &row, first.chain(more).collect());
    for n in missing..TRAINERS {
        world.contribution(1, &contribution_row(ROUND, n as u32, n, &format!("node-{n}")));
    }
}

/// Returns the world of a new leader. The median of the rounds so far is 2 s.
fn waiting_for(job: &JobRow, phase: RoundPhase, missing: u64) -> World {
    let mut world = World::new();
    for n in 0..TRAINERS {
        world.node(&format!("node-{n}"));
        world.task(trainer_row(n, &format!("node-{n}")));
    }
    world.job(job);
    for (round, ms) in (0..ROUND).zip([2_000, 100, 1_900, 30_000, 9_000]) {
        let row = round_row(round, RoundPhase::ROUND_COMMITTED);
        world.round(1, &RoundRow { opened_at_ms: CLUSTER_MS - ms, committed_at_ms: CLUSTER_MS, ..row });
    }
    write_round(&mut world, phase, missing, Vec::new());
    world.load();
    world.step(vec![]);
    world
}

/// Lets all workers send heartbeats until the leader assigns a shard, but at most until `until_ms`
/// after the start. Returns the actions of the last step.
fn run_until_assigned(world: &mut World, until_ms: u64) -> Vec<Action> {
    loop {
        world.now += 250;
        let mut inputs = Vec::new();
        for n in 0..TRAINERS {
            let heartbeat = heartbeat_with_leases(&format!("node-{n}"), &[(&trainer_id(n), 1_001 + n)]);
            let (ticket, heartbeat) = world.heartbeat_input(heartbeat);
            inputs.extend(heartbeat);
            inputs.push(Input::QuorumConfirmed { ticket });
        }
        let actions = world.step(inputs);
        if !shard_assignments(&actions).is_empty() || world.now >= START + until_ms {
            return actions;
        }
    }
}

/// Returns (shard, trainer, whether it is a second computation) for each proposed assignment.
fn assigned(actions: &[Action]) -> Vec<(u32, u64, bool)> {
    shard_assignments(actions).iter().map(|(_, it)| (it.shard, it.epoch - 1_001, it.verify)).collect()
}

/// Lets the sealed round be aggregated. Returns the trainers of the next round, by shard.
fn next_trainers(world: &mut World) -> Vec<u64> {
    let commit = CommitModel { job_id: "digits".into(), version: ROUND + 1, ..CommitModel::default() };
    let aggregated = Input::Aggregated { job_id: "digits".into(), round: ROUND, result: Ok(Box::new(commit)) };
    assigned(&world.step(vec![aggregated])).into_iter().map(|(_, trainer, _)| trainer).collect()
}

#[test]
fn an_overdue_shard_gets_a_second_trainer_and_a_third_but_no_fourth() {
    let mut world = waiting_for(&job(), RoundPhase::ROUND_OPEN, 1);
    let mut more = Vec::new();
    for (trainer, at_ms) in [(1, 4_000), (2, 6_000)] {
        let actions = run_until_assigned(&mut world, 60_000);
        assert_eq!((world.now - START, assigned(&actions)), (at_ms, vec![(0, trainer, true)]));
        more.push(assignment(0, trainer, true, false));
        write_round(&mut world, RoundPhase::ROUND_OPEN, 1, more.clone());
        world.step(vec![accepted(tags(&actions)[0], 1)]);
    }
    assert_eq!(assigned(&run_until_assigned(&mut world, 60_000)), vec![]);
}

#[test]
fn a_round_is_not_stuck_while_gradients_arrive() {
    let mut world = waiting_for(&job(), RoundPhase::ROUND_OPEN, 2);
    assert_eq!(assigned(&run_until_assigned(&mut world, 3_750)), vec![]);
    write_round(&mut world, RoundPhase::ROUND_OPEN, 1, Vec::new());
    world.step(vec![]);
    let actions = run_until_assigned(&mut world, 60_000);
    assert_eq!((world.now - START, assigned(&actions)), (4_750, vec![(0, 1, true)]));
}

#[test]
fn only_idle_trainers_get_overdue_shards() {
    let mut world = waiting_for(&job(), RoundPhase::ROUND_OPEN, 5);
    assert_eq!(assigned(&run_until_assigned(&mut world, 60_000)), vec![(0, 5, true)]);
}

#[test]
fn a_shard_that_has_lost_its_first_trainer_gets_a_first_one_again() {
    let mut world = waiting_for(&job(), RoundPhase::ROUND_OPEN, 1);
    let row = RoundRow { opened_at_ms: CLUSTER_MS, accepted: 5, ..round_row(ROUND, RoundPhase::ROUND_OPEN) };
    world.assigned_round(1, &row, vec![assignment(0, 0, true, false)]);
    assert_eq!(assigned(&run_until_assigned(&mut world, 60_000)), vec![(0, 1, false)]);
}

#[test]
fn a_trainer_that_delayed_a_round_skips_the_next() {
    for (closed_ms, skips) in [(3_750, false), (4_000, true)] {
        let mut world = waiting_for(&job(), RoundPhase::ROUND_SEALED, 1);
        run_until_assigned(&mut world, closed_ms);
        let trainers = next_trainers(&mut world);
        assert_eq!((trainers.len(), trainers.contains(&0)), (6, !skips), "after {closed_ms} ms: {trainers:?}");
    }
}

#[test]
fn a_new_leader_does_not_give_all_shards_to_the_first_node_that_it_hears() {
    let mut world = waiting_for(&job(), RoundPhase::ROUND_SEALED, 0);
    world.heartbeat(heartbeat_with_leases("node-3", &[(&trainer_id(3), 1_004)]));
    assert_eq!(next_trainers(&mut world), [0, 1, 2, 3, 4, 5]);
}
