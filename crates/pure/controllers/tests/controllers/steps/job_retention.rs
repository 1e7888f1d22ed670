//! Ended jobs and tasks are deleted when they are old or too many, and a new leader loads what it
//! needs first.

use std::ops::Range;

use raftgrid_controllers::Action;
use raftgrid_controllers::limits::{
    LOADED_PER_STEP_MAX, RETENTION_MAX_DEFAULT, RETENTION_MS_DEFAULT, RETENTION_MS_MIN,
};
use raftgrid_proto::v1::{Command_oneof_kind as Kind, RetentionClass, RoundPhase, TaskStatus};
use raftgrid_state_machine::{Change, Table, keys};

use crate::steps::world::*;

/// (jobs, tasks) of the proposed DeleteEnded.
fn deleted(actions: &[Action]) -> Option<(Vec<u64>, Vec<u64>)> {
    commands(actions).into_iter().find_map(|kind| match kind {
        Kind::delete_ended(delete) => Some((delete.job_sequences, delete.task_sequences)),
        _ => None,
    })
}

fn ended(world: &mut World, group: RetentionClass, ended_ms: u64, sequence: u64) {
    let key = keys::retention(group, ended_ms, sequence);
    world.change(Change { table: Table::Retention, key, value: Some(Vec::new()) });
}

#[test]
fn old_jobs_and_tasks_are_deleted_when_it_is_time() {
    let mut world = World::settled();
    let now = world.now;
    ended(&mut world, RetentionClass::RETENTION_JOB, CLUSTER_MS - RETENTION_MS_DEFAULT + 60_000, 7);
    ended(
        &mut world,
        RetentionClass::RETENTION_TASK,
        CLUSTER_MS - RETENTION_MS_DEFAULT + 60_000,
        9,
    );
    ended(&mut world, RetentionClass::RETENTION_JOB, CLUSTER_MS, 8);
    let actions = world.step(vec![]);
    assert_eq!(deleted(&actions), None);
    let due = wake(&actions).expect("it waits for the oldest");
    assert!((START + 60_000..START + 61_000).contains(&due), "{due} at {now}");
    assert_eq!(deleted(&world.at(due - 1)), None);
    assert_eq!(deleted(&world.at(due)), Some((vec![7], vec![9])));
    assert_eq!(deleted(&world.at(due + 1)), None, "one proposal at a time");
}

#[test]
fn by_default_no_age_and_no_count_deletes_results() {
    let mut world = World::settled();
    let classes = [
        RetentionClass::RETENTION_TRAINING,
        RetentionClass::RETENTION_JOB_WITH_FILES,
        RetentionClass::RETENTION_TASK_WITH_FILES,
    ];
    for (sequence, class) in (1..).zip(classes.repeat(RETENTION_MAX_DEFAULT + 1)) {
        ended(&mut world, class, CLUSTER_MS - 2 * RETENTION_MS_DEFAULT, sequence);
    }
    assert_eq!(deleted(&world.step(vec![])), None);
}

#[test]
fn a_count_deletes_the_oldest_job_but_none_that_has_just_ended() {
    let mut world = World::settled();
    let hours_ago = |hours: u64| CLUSTER_MS - hours * RETENTION_MS_MIN;
    ended(&mut world, RetentionClass::RETENTION_TRAINING, hours_ago(50), 1);
    for sequence in 0..RETENTION_MAX_DEFAULT as u64 {
        ended(
            &mut world,
            RetentionClass::RETENTION_JOB,
            hours_ago(1) + 30_000 + sequence,
            10 + sequence,
        );
    }
    assert_eq!(deleted(&world.step(vec![])), None);
    ended(&mut world, RetentionClass::RETENTION_JOB, hours_ago(3), 2);
    assert_eq!(
        deleted(&world.step(vec![])),
        Some((vec![2], vec![])),
        "the oldest job, and no training"
    );
}

fn ended_in(
    world: &mut World,
    principal: &str,
    group: RetentionClass,
    ended_ms: u64,
    sequences: Range<u64>,
) {
    for sequence in sequences {
        let key = keys::retention_of(principal, group, ended_ms, sequence);
        world.change(Change { table: Table::Retention, key, value: Some(Vec::new()) });
    }
}

const MAX: u64 = RETENTION_MAX_DEFAULT as u64;
const LONG_AGO_MS: u64 = CLUSTER_MS - 9 * RETENTION_MS_MIN;

#[test]
fn the_jobs_and_tasks_of_one_group_push_out_none_of_another() {
    let mut world = World::settled();
    for group in [RetentionClass::RETENTION_JOB, RetentionClass::RETENTION_TASK] {
        ended_in(&mut world, "blue/bea", group, LONG_AGO_MS, 1..2);
        ended_in(&mut world, "", group, LONG_AGO_MS, 2..3);
        ended_in(&mut world, "red/rob", group, LONG_AGO_MS + 1, 10..10 + MAX);
        ended_in(&mut world, "red/ria", group, CLUSTER_MS, 3..4);
    }
    assert_eq!(deleted(&world.step(vec![])), Some((vec![10], vec![10])));
}

#[test]
fn no_count_deletes_a_model() {
    let mut world = World::settled();
    ended_in(&mut world, "", RetentionClass::RETENTION_TRAINING, LONG_AGO_MS, 1..MAX + 9);
    assert_eq!(deleted(&world.step(vec![])), None);
}

#[test]
fn a_long_backlog_of_one_group_does_not_hold_up_another() {
    let mut world = World::settled();
    let old_ms = CLUSTER_MS - RETENTION_MS_DEFAULT;
    ended_in(&mut world, "a/anna", RetentionClass::RETENTION_JOB, old_ms - 1, 10..1_000);
    ended_in(&mut world, "b/ben", RetentionClass::RETENTION_JOB, old_ms, 1..2);
    assert!(deleted(&world.step(vec![])).is_some_and(|(jobs, _)| jobs.contains(&1)));
}

#[test]
fn the_rest_of_a_large_job_is_deleted_at_once() {
    let mut world = World::settled();
    ended(&mut world, RetentionClass::RETENTION_DELETING, CLUSTER_MS, 5);
    let actions = world.step(vec![]);
    assert_eq!(deleted(&actions), Some((vec![5], vec![])));
    let next = world.step(vec![accepted(tags(&actions)[0], 1)]);
    assert_eq!(deleted(&next), None, "the row shows what is left");
    let key = keys::retention(RetentionClass::RETENTION_DELETING, CLUSTER_MS, 5);
    world.change(Change { table: Table::Retention, key, value: None });
    assert_eq!(deleted(&world.step(vec![])), None);
}

/// With a million waiting tasks, loading all of them first would let every lease expire.
#[test]
fn a_new_leader_renews_leases_before_it_loads_waiting_tasks() {
    let mut world = World::new();
    world.node("node-0");
    world.task(running(1, "node-0", 1_000));
    let last = 2 * LOADED_PER_STEP_MAX as u64 + 10;
    for sequence in 2..=last {
        world.task(pending(sequence));
    }
    world.load_urgent();
    let answer = world.heartbeat(heartbeat_with_leases("node-0", &[("task-1", 1_000)]));
    assert_eq!((answer.revoked, answer.not_renewed), (vec![], vec![]));
    assert_eq!(decisions(&world.step(vec![])).len(), 0, "no waiting task is known yet");
    // This task ends while the others are loaded. The snapshot still shows it as waiting.
    let mut over = pending(2);
    over.mut_task().status = TaskStatus::FAILED;
    let snapshot = world.rows.clone();
    world.task(over);
    let mut parts = 0;
    while world.control.load_more(&snapshot).expect("rows can be decoded") {
        parts += 1;
    }
    assert!(parts >= 3, "{parts}");
    let placed: Vec<String> = decisions(&world.step(vec![]))
        .into_iter()
        .filter_map(|kind| match kind {
            Kind::assign(assign) => Some(assign.assignments[0].task_id.clone()),
            _ => None,
        })
        .collect();
    assert_eq!(placed.first().map(String::as_str), Some("task-3"), "{placed:?}");
}

/// The (job, round) of each sum that the actions start.
fn sums(actions: &[Action]) -> Vec<(&str, u64)> {
    let sums = actions.iter().filter_map(|action| match action {
        Action::Aggregate { job_id, round } => Some((job_id.as_str(), *round)),
        _ => None,
    });
    sums.collect()
}

#[test]
fn a_new_leader_loads_jobs_in_pieces_between_renewals() {
    let mut world = World::new();
    world.node("node-0");
    world.task(running(1, "node-0", 1_000));
    let last = 2 * LOADED_PER_STEP_MAX as u64 + 1;
    for sequence in 1..=last {
        let mut job = train_job(0.0);
        job.sequence = sequence;
        if sequence < last {
            job.mut_job().job_id = format!("job-{sequence}");
            job.mut_job().clear_spec();
        }
        world.job(&job);
    }
    world.round(last, &round_row(0, RoundPhase::ROUND_OPEN));
    world.load_urgent();
    // The snapshot still shows the round as open.
    let snapshot = world.rows.clone();
    world.round(last, &round_row(0, RoundPhase::ROUND_SEALED));
    for piece in 0..3 {
        assert!(
            sums(&world.step(vec![])).is_empty(),
            "the last job is loaded after {piece} pieces"
        );
        let answer = world.heartbeat(heartbeat_with_leases("node-0", &[("task-1", 1_000)]));
        assert_eq!((answer.revoked, answer.not_renewed), (vec![], vec![]));
        assert!(world.control.load_more(&snapshot).expect("rows can be decoded"));
    }
    assert_eq!(sums(&world.step(vec![])), [("digits", 0)]);
}

#[test]
fn ended_jobs_do_not_delay_the_first_lease_of_a_new_leader() {
    let mut world = World::new();
    world.node("node-0");
    world.task(pending(1));
    for sequence in 1..=RETENTION_MAX_DEFAULT as u64 {
        ended(&mut world, RetentionClass::RETENTION_JOB, CLUSTER_MS, sequence);
    }
    world.load_urgent();
    world.heartbeat(heartbeat("node-0"));
    // One piece of live jobs, and one of waiting tasks.
    for _ in 0..2 {
        assert!(world.control.load_more(&world.rows).expect("rows can be decoded"));
    }
    let kinds = commands(&world.step(vec![]));
    assert!(kinds.iter().any(|kind| matches!(kind, Kind::assign(_))), "{kinds:?}");
}
