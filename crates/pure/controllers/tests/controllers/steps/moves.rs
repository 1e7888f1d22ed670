//! Tests that a shard stays with its trainer from round to round, as far as the load allows.

use raftgrid_controllers::{Action, Input};
use raftgrid_proto::v1::{CommitModel, JobRow, RoundPhase, ShardAssignment};

use crate::steps::world::*;

const ROUND: u64 = 5;

/// An assignment: shard, trainer, whether it is a second computation, and whether it is answered.
type Held = (u32, u64, bool, bool);

/// Returns answered first computations, with these trainers by shard.
fn computed_by(trainers: [u64; 6]) -> Vec<Held> {
    (0_u32..).zip(trainers).map(|(shard, trainer)| (shard, trainer, false, true)).collect()
}

/// Returns a world that isn't loaded yet. Each trainer has its own node.
fn world_with(trainers: &[u64]) -> World {
    let mut world = World::new();
    for &trainer in trainers {
        let node_id = format!("node-{trainer}");
        world.node(&node_id);
        world.task(trainer_row(trainer, &node_id));
    }
    world
}

fn job(rounds_committed: u64) -> JobRow {
    let mut job = train_job(0.0);
    job.mut_job().rounds_committed = rounds_committed;
    job
}

fn write_round(world: &mut World, phase: RoundPhase, held: &[Held]) {
    let rows = held.iter().map(|&(shard, trainer, verify, answered)| {
        let task_id = trainer_id(trainer);
        let epoch = 1_001 + trainer;
        leased(
            &ShardAssignment { shard, task_id, epoch, verify, ..ShardAssignment::default() },
            answered,
        )
    });
    world.assigned_round(1, &round_row(ROUND, phase), rows.collect());
}

/// Returns the proposed assignments in their order, as if they were answered.
fn proposed(actions: &[Action]) -> Vec<Held> {
    shard_assignments(actions)
        .iter()
        .map(|(_, it)| (it.shard, it.epoch - 1_001, it.verify, true))
        .collect()
}

fn by_shard(mut held: Vec<Held>) -> Vec<u64> {
    held.sort_unstable();
    held.into_iter().map(|(_, trainer, _, _)| trainer).collect()
}

/// Lets a new leader commit a round with the assignments `held`. Returns those of the next round.
fn next_round_of(job: &JobRow, trainers: &[u64], held: &[Held]) -> Vec<Held> {
    let mut world = world_with(trainers);
    world.job(job);
    write_round(&mut world, RoundPhase::ROUND_SEALED, held);
    world.load();
    world.step(vec![]);
    let commit =
        CommitModel { job_id: "digits".into(), version: ROUND + 1, ..CommitModel::default() };
    let aggregated =
        Input::Aggregated { job_id: "digits".into(), round: ROUND, result: Ok(Box::new(commit)) };
    proposed(&world.step(vec![aggregated]))
}

fn next_round(trainers: &[u64], held: &[Held]) -> Vec<Held> {
    next_round_of(&job(ROUND), trainers, held)
}

const ALL: [u64; 6] = [0, 1, 2, 3, 4, 5];

#[test]
fn only_the_shard_of_a_missing_trainer_moves_and_it_returns_with_the_trainer() {
    let start = [5, 4, 3, 2, 1, 0];
    let mut held = computed_by(start);
    for _ in 0..3 {
        held = next_round(&[0, 1, 3, 4, 5], &held);
        assert_eq!(by_shard(held.clone()), [5, 4, 3, 0, 1, 0]);
    }
    assert_eq!(by_shard(next_round(&ALL, &held)), start);
}

#[test]
fn a_new_trainer_gets_only_its_share() {
    let held = computed_by([0, 1, 0, 1, 0, 1]);
    assert_eq!(by_shard(next_round(&[0, 1, 2], &held)), [0, 1, 0, 1, 2, 2]);
    assert_eq!(by_shard(next_round(&[0, 1, 2, 3], &held)), [0, 1, 0, 1, 2, 3]);
}

#[test]
fn a_spare_trainer_gets_no_shard() {
    let start = [1, 2, 3, 4, 5, 6];
    assert_eq!(by_shard(next_round(&[0, 1, 2, 3, 4, 5, 6], &computed_by(start))), start);
}

#[test]
fn a_verification_moves_no_shard() {
    for answered in [false, true] {
        let mut held = computed_by(ALL);
        held.push((3, 0, true, answered));
        assert_eq!(by_shard(next_round(&ALL, &held)), ALL);
    }
}

#[test]
fn the_shard_of_a_missing_trainer_stays_with_its_second_trainer() {
    let mut held = computed_by(ALL);
    held.push((2, 4, true, true));
    assert_eq!(by_shard(next_round(&[0, 1, 3, 4, 5], &held)), [0, 1, 4, 3, 4, 5]);
}

#[test]
fn the_load_is_even_after_any_round() {
    for number in 0..3_u64.pow(6) {
        let start = [1, 3, 9, 27, 81, 243].map(|digit: u64| number / digit % 3);
        let next = by_shard(next_round(&[0, 1, 2], &computed_by(start)));
        let count =
            |trainers: &[u64], trainer: u64| trainers.iter().filter(|it| **it == trainer).count();
        assert_eq!([0, 1, 2].map(|trainer| count(&next, trainer)), [2, 2, 2], "after {start:?}");
        let must_move: usize = (0..3).map(|trainer| count(&start, trainer).saturating_sub(2)).sum();
        assert_eq!(
            start.iter().zip(&next).filter(|(old, new)| old != new).count(),
            must_move,
            "after {start:?}"
        );
    }
}

#[test]
fn a_trainer_with_much_unfinished_work_loses_a_shard() {
    let mut held = computed_by([0, 0, 0, 1, 1, 1]);
    held.extend([(3, 0, true, false), (4, 0, true, false)]);
    assert_eq!(by_shard(next_round(&[0, 1], &held)), [0, 0, 1, 1, 1, 1]);
}

#[test]
fn shards_also_stay_if_the_commit_came_without_assignments() {
    let start = [5, 4, 3, 2, 1, 0];
    for is_new_leader in [false, true] {
        let mut world = world_with(&ALL);
        if !is_new_leader {
            world.load();
        }
        world.job(&job(ROUND + 1));
        write_round(&mut world, RoundPhase::ROUND_COMMITTED, &computed_by(start));
        world.round(1, &round_row(ROUND + 1, RoundPhase::ROUND_OPEN));
        if is_new_leader {
            world.load();
        }
        assert_eq!(by_shard(proposed(&world.step(vec![]))), start, "new leader: {is_new_leader}");
    }
}

#[test]
fn rounds_that_close_early_ignore_the_round_before() {
    let mut job = job(ROUND);
    job.mut_job().mut_spec().mut_train().quorum = 5;
    let after = |start| by_shard(next_round_of(&job, &ALL, &computed_by(start)));
    assert_eq!(after(ALL).len(), 6);
    assert_eq!(after(ALL), after([5, 4, 3, 2, 1, 0]));
}
