//! Schedules.

use crate::common::*;
use raftgrid_proto::v1::{Command_oneof_kind as Kind, *};
use raftgrid_state_machine::{Table, views};

use TaskStatus::COMPLETED;

fn schedule(change: impl FnOnce(&mut Schedule)) -> Kind {
    let mut schedule =
        Schedule { schedule_id: "s".into(), cron: "* * * * *".into(), ..Schedule::default() };
    schedule.mut_job().field_type = "command".into();
    schedule.mut_job().task_data = b"{\"argv\":[\"true\"]}".to_vec();
    change(&mut schedule);
    let put = PutSchedule { schedule: Some(schedule).into(), ..Default::default() };
    Kind::put_schedule(put)
}

fn fire(world: &World, tick_ms: u64, change: impl FnOnce(&mut FireSchedule)) -> Kind {
    let generation = row(world).generation;
    let mut fire =
        FireSchedule { schedule_id: "s".into(), generation, tick_ms, ..FireSchedule::default() };
    change(&mut fire);
    Kind::fire_schedule(fire)
}

fn row(world: &World) -> ScheduleRow {
    views::schedule_row(&world.rows, "s").expect("memory").expect("there is one")
}

fn state(world: &World) -> Schedule {
    row(world).get_schedule().clone()
}

fn pause(paused: bool) -> Kind {
    Kind::pause_schedule(PauseSchedule {
        schedule_id: "s".into(),
        paused,
        ..PauseSchedule::default()
    })
}

#[test]
fn a_tick_that_two_leaders_propose_runs_once() {
    let mut world = World::with_nodes();
    world.ok(schedule(|_| ()));
    world.now_ms += 60_000;
    let tick = world.now_ms;
    let name = format!("sched.s.{}", tick / 1_000);
    // Both leaders chose the tick before one of the commands was applied.
    let one = fire(&world, tick, |_| ());
    let two = fire(&world, tick, |_| ());
    assert_eq!(world.ok(one).id, name);
    assert_eq!(world.must(two, Outcome::EXISTING).id, name);
    world.must(fire(&world, tick - 1, |_| ()), Outcome::EXISTING);
    assert_eq!(
        (state(&world).fired, state(&world).last_tick_ms, state(&world).last_run),
        (1, tick, name.clone())
    );
    assert_eq!(world.job(&name).phase, JobPhase::JOB_RUNNING);
    world.must(fire(&world, tick + 3_600_000, |_| ()), Outcome::INVALID);
}

#[test]
fn the_id_of_a_scheduled_task_contains_its_tick() {
    let mut world = World::with_nodes();
    let kind = schedule(|schedule| {
        schedule.job.clear();
        schedule.mut_task().task_type = "command".into();
    });
    world.ok(kind);
    world.now_ms += 1_000;
    let id = format!("sched/s/{}", world.now_ms);
    assert_eq!(world.ok(fire(&world, world.now_ms, |_| ())).id, id);
    assert_eq!(world.task(&id).phase, Phase::PHASE_QUEUED);
}

#[test]
fn a_running_run_is_handled_by_the_overlap_policy() {
    for (overlap, runs, skipped) in [
        (Overlap::OVERLAP_FORBID, 1, 1),
        (Overlap::OVERLAP_ALLOW, 2, 0),
        (Overlap::OVERLAP_REPLACE, 2, 0),
    ] {
        let mut world = World::with_nodes();
        world.ok(schedule(|schedule| schedule.overlap = overlap));
        world.now_ms += 60_000;
        let first = world.ok(fire(&world, world.now_ms, |_| ())).id;
        world.now_ms += 60_000;
        world.ok(fire(&world, world.now_ms, |_| ()));
        let now = state(&world);
        assert_eq!(
            (now.fired, now.skipped, now.last_tick_ms),
            (runs, skipped, world.now_ms),
            "{overlap:?}"
        );
        let cancelled = world.job(&first).phase == JobPhase::JOB_CANCELLED;
        assert_eq!(cancelled, overlap == Overlap::OVERLAP_REPLACE);
        assert_eq!(now.last_skip.contains("was not over"), overlap == Overlap::OVERLAP_FORBID);
        // If no run is open, the next tick runs with any policy.
        let last = now.last_run.clone();
        if world.job(&first).phase == JobPhase::JOB_RUNNING && first == last {
            world.end(&first, COMPLETED);
            world.now_ms += 60_000;
            world.ok(fire(&world, world.now_ms, |_| ()));
            assert_eq!(state(&world).fired, runs + 1);
        }
    }
}

#[test]
fn an_older_run_counts_for_the_overlap_policy_too() {
    for (overlap, runs) in [(Overlap::OVERLAP_FORBID, 2), (Overlap::OVERLAP_REPLACE, 3)] {
        let mut world = World::with_nodes();
        world.ok(schedule(|schedule| schedule.overlap = overlap));
        world.now_ms += 60_000;
        let first = world.ok(fire(&world, world.now_ms, |_| ())).id;
        let manual = world
            .ok(fire(&world, 0, |fire| {
                fire.manual = true;
                fire.generation = 0;
            }))
            .id;
        world.end(&manual, COMPLETED);
        world.ok(schedule(|schedule| schedule.overlap = overlap));
        world.now_ms += 60_000;
        world.ok(fire(&world, world.now_ms, |_| ()));
        assert_eq!(state(&world).fired, runs, "{overlap:?}");
        let replaced = overlap == Overlap::OVERLAP_REPLACE;
        assert_eq!(world.job(&first).phase == JobPhase::JOB_CANCELLED, replaced);
        assert_eq!(state(&world).last_skip.contains(&first), !replaced);
    }
}

#[test]
fn skipped_ticks_are_counted() {
    let mut world = World::with_nodes();
    world.ok(schedule(|_| ()));
    world.now_ms += 600_000;
    world.ok(fire(&world, world.now_ms, |fire| {
        fire.skip = true;
        fire.passed = 9;
    }));
    let now = state(&world);
    assert_eq!((now.fired, now.skipped, now.last_tick_ms), (0, 10, world.now_ms));
    world.must(fire(&world, world.now_ms - 60_000, |_| ()), Outcome::EXISTING);
}

#[test]
fn a_tick_of_an_older_or_paused_schedule_does_not_run() {
    let mut world = World::with_nodes();
    world.ok(schedule(|_| ()));
    world.now_ms += 60_000;
    let old = fire(&world, world.now_ms, |_| ());
    world.ok(schedule(|schedule| schedule.cron = "0 * * * *".into()));
    world.must(old, Outcome::STALE);
    world.now_ms += 60_000;
    world.ok(pause(true));
    world.must(pause(true), Outcome::EXISTING);
    world.must(fire(&world, world.now_ms, |_| ()), Outcome::PRECONDITION);
    world.now_ms += 60_000;
    world.ok(pause(false));
    world.must(fire(&world, world.now_ms - 1, |_| ()), Outcome::EXISTING);
    world.now_ms += 60_000;
    world.ok(fire(&world, world.now_ms, |_| ()));
}

#[test]
fn a_triggered_run_is_not_a_tick() {
    let mut world = World::with_nodes();
    world.ok(schedule(|_| ()));
    let before = state(&world).last_tick_ms;
    let manual = |world: &mut World| {
        world
            .ok(fire(world, 0, |fire| {
                fire.manual = true;
                fire.generation = 0;
            }))
            .id
    };
    let one = manual(&mut world);
    let two = manual(&mut world);
    assert!(one.starts_with("sched.s.hand-") && one != two);
    assert_eq!((state(&world).last_tick_ms, state(&world).fired), (before, 2));
}

#[test]
fn a_tick_counts_as_skipped_if_its_run_is_refused() {
    let mut world = World::with_nodes();
    world.ok(schedule(|_| ()));
    world.now_ms += 60_000;
    // Another job has the name of the run.
    world.ok(submit_job(train_spec(&format!("sched.s.{}", world.now_ms / 1_000))));
    let rows = world.rows.iter().count();
    world.ok(fire(&world, world.now_ms, |_| ()));
    let now = state(&world);
    assert_eq!((now.fired, now.skipped, now.last_tick_ms), (0, 1, world.now_ms));
    assert!(now.last_skip.contains("exists with another spec"), "{}", now.last_skip);
    assert_eq!(world.rows.iter().count(), rows, "nothing of the run is left");
}

#[test]
fn a_run_belongs_to_the_principal_of_its_schedule() {
    let mut world = World::with_nodes();
    assert_eq!(world.run_as("ann", "", schedule(|_| ())).outcome, Outcome::OK);
    world.now_ms += 60_000;
    let id = world.ok(fire(&world, world.now_ms, |_| ())).id;
    assert_eq!(
        (world.job(&id).principal, world.task(&id).principal),
        ("ann".to_owned(), "ann".to_owned())
    );
}

#[test]
fn invalid_schedules_are_refused() {
    let mut world = World::with_nodes();
    let cases: Vec<(Kind, &str)> = vec![
        (schedule(|s| s.schedule_id = "../s".into()), "schedule_id"),
        (schedule(|s| s.schedule_id = "x".repeat(33)), "schedule_id"),
        (schedule(|s| s.cron.clear()), "cron"),
        (schedule(|s| s.cron = "*".repeat(300)), "cron"),
        (schedule(|s| s.job.clear()), "either a job or a task"),
        (schedule(|s| s.mut_task().task_type = "command".into()), "either a job or a task"),
        (schedule(|s| s.mut_job().name = "mine".into()), "job.name"),
        (schedule(|s| s.mut_job().field_type = "nothing".into()), "spec.type"),
        (schedule(|s| s.mut_job().task_data = vec![b' '; 10 << 20]), "spec.task_data"),
    ];
    for (kind, part) in cases {
        let reply = world.must(kind, Outcome::INVALID);
        assert!(reply.message.contains(part), "{}", reply.message);
    }
    let delete = || {
        Kind::delete_schedule(DeleteSchedule {
            schedule_id: "s".into(),
            ..DeleteSchedule::default()
        })
    };
    world.must(delete(), Outcome::NOT_FOUND);
    world.must(pause(true), Outcome::NOT_FOUND);
    world.ok(schedule(|_| ()));
    world.ok(delete());
    assert!(views::schedule_row(&world.rows, "s").expect("memory").is_none());
}

#[test]
fn the_code_of_a_schedule_cannot_be_removed() {
    let mut world = World::with_nodes();
    let id = world.ok(begin("", "bundle", "", "code")).number;
    world.ok(commit_artifact(id, "code"));
    world.ok(schedule(|schedule| schedule.mut_job().mut_task().bundle_artifact = id.to_string()));
    let remove = Kind::remove_artifact(RemoveArtifact {
        artifact: id.to_string(),
        ..RemoveArtifact::default()
    });
    let refused = world.must(remove.clone(), Outcome::PRECONDITION);
    assert!(refused.message.contains("schedule s needs artifact"), "{}", refused.message);
    world.must(delete_artifact(id, false), Outcome::PRECONDITION);
    world.ok(Kind::delete_schedule(DeleteSchedule {
        schedule_id: "s".into(),
        ..DeleteSchedule::default()
    }));
    world.must(remove, Outcome::NOT_FOUND);
    let row =
        views::artifact_row(&world.rows, id).expect("memory").expect("its files are being deleted");
    assert_eq!(row.state, ArtifactState::ARTIFACT_DELETING, "nothing else uses this bundle");
}

#[test]
fn the_runs_of_a_schedule_are_deleted_like_other_jobs_and_tasks() {
    for group in [RetentionClass::RETENTION_JOB, RetentionClass::RETENTION_TASK] {
        let mut world = World::with_nodes();
        world.ok(schedule(|schedule| {
            if group == RetentionClass::RETENTION_TASK {
                schedule.job.clear();
                schedule.mut_task().task_type = "command".into();
            }
        }));
        for run in 1..=2 {
            world.now_ms += 60_000;
            let id = world.ok(fire(&world, world.now_ms, |_| ())).id;
            world.end(&id, COMPLETED);
            // The leader finds in this table what is too old, or too many.
            let ended = world
                .rows
                .iter()
                .filter(|(table, key, _)| *table == Table::Retention && key[0] == group as u8);
            assert_eq!(ended.count(), 1, "{group:?}");
            let row = world.row(&id);
            let mut delete = DeleteEnded::default();
            match group {
                RetentionClass::RETENTION_JOB => delete.job_sequences.push(row.job_sequence),
                _ => delete.task_sequences.push(row.sequence),
            }
            assert_eq!(world.ok(Kind::delete_ended(delete)).number, 1);
            assert_eq!(state(&world).fired, run, "the schedule continues");
        }
    }
}
