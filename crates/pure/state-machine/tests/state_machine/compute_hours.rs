//! What attempts use, and the usage of groups.

use raftgrid_proto::v1::{
    Command_oneof_kind as Kind, LoadReport, Measurement, NodeLoad, Outcome, RegisterNode,
    TaskStatus,
};
use raftgrid_state_machine::{Table, views};

use crate::common::*;

const HOUR_MS: u64 = 3_600_000;
const DAY_MS: u64 = 24 * HOUR_MS;

/// A node with GPUs, an hour before midnight.
fn world() -> World {
    let mut world = World::new();
    world.now_ms = 20_000 * DAY_MS - HOUR_MS;
    let mut register = RegisterNode { boot_nonce: 1, ..RegisterNode::default() };
    register.mut_node().node_id = "node-a".into();
    register.mut_node().mut_capacity().gpus = 8;
    register.mut_node().gpus = vec![Default::default(); 8].into();
    world.ok(Kind::register_node(register));
    world
}

/// Starts a task with half a core and two GPUs.
fn run(world: &mut World, principal: &str, id: &str) -> u64 {
    world.ok_as(
        principal,
        submit(id, |spec| {
            spec.mut_resources().cpu_milli = 500;
            spec.mut_resources().gpus = 2;
        }),
    );
    let epoch = world.assign(id, "node-a");
    world.ok(start(id, epoch));
    epoch
}

fn report_load(world: &mut World, task_id: &str, epoch: u64, cpu_ms: u64) {
    let measurement =
        Measurement { task_id: task_id.into(), epoch, cpu_ms, ..Measurement::default() };
    let load = NodeLoad {
        node_id: "node-a".into(),
        measurements: vec![measurement].into(),
        ..NodeLoad::default()
    };
    world.ok(Kind::load_report(LoadReport { loads: vec![load].into(), ..LoadReport::default() }));
}

/// Returns the minutes of each group: of tasks, of reserved cores, of used cores and of GPUs.
fn minutes(world: &World, only: Option<&str>, days: u32) -> Vec<(String, [u64; 4])> {
    let groups = views::group_usage(&world.rows, only, days).expect("memory").groups.into_iter();
    groups
        .map(|it| {
            (
                it.group,
                [it.task_ms, it.cpu_reserved_ms, it.cpu_used_ms, it.gpu_ms].map(|ms| ms / 60_000),
            )
        })
        .collect()
}

#[test]
fn an_attempt_counts_once_while_it_runs_and_after_its_end() {
    let mut world = world();
    let epoch = run(&mut world, ANNA, "anna");
    world.now_ms += 2 * HOUR_MS;
    run(&mut world, BEN, "ben");
    world.now_ms += HOUR_MS;
    report_load(&mut world, "anna", epoch, HOUR_MS);
    let both = [("a".to_owned(), [180, 90, 60, 360]), ("b".to_owned(), [60, 30, 0, 120])];
    assert_eq!(minutes(&world, None, 2), both);
    let today = minutes(&world, Some("a"), 1);
    assert_eq!(today, [("a".to_owned(), [120, 60, 40, 240])], "its first hour was yesterday");

    let measurement =
        Measurement { cpu_ms: HOUR_MS, memory_peak_bytes: 7, ..Measurement::default() };
    let done =
        report("anna", epoch, TaskStatus::COMPLETED, |it| it.set_measurement(measurement.clone()));
    world.ok(done.clone());
    world.must(done, Outcome::EXISTING);
    assert_eq!((minutes(&world, None, 2), minutes(&world, Some("a"), 1)), (both.to_vec(), today));
    assert_eq!(world.task("anna").get_measurement(), &measurement);
    assert!(world.node("node-a").measurements.is_empty());
}

#[test]
fn a_lost_attempt_keeps_its_last_measurement_and_the_next_one_has_none() {
    let mut world = world();
    let epoch = run(&mut world, ANNA, "task");
    let shown = |world: &World| {
        views::explain_task(&world.rows, "task")
            .expect("memory")
            .expect("it exists")
            .measurement
            .take()
    };
    world.now_ms += HOUR_MS / 2;
    report_load(&mut world, "task", epoch, 600_000);
    assert_eq!(shown(&world).map(|it| it.cpu_ms), Some(600_000));
    world.ok(expire("task", epoch));
    assert_eq!(shown(&world).map(|it| it.cpu_ms), Some(600_000));
    world.now_ms += HOUR_MS;
    world.assign("task", "node-a");
    // The heartbeat was delayed.
    report_load(&mut world, "task", epoch, 900_000);
    assert_eq!(shown(&world), None);
    assert_eq!(
        minutes(&world, None, 2),
        [("a".to_owned(), [30, 15, 10, 60])],
        "the wait between attempts is free"
    );
}

#[test]
fn old_days_are_deleted() {
    let mut world = world();
    for id in ["first", "second"] {
        let epoch = run(&mut world, ANNA, id);
        world.now_ms += 1_000 * DAY_MS;
        world.ok(expire(id, epoch));
        assert_eq!(
            world.rows.iter().filter(|(table, ..)| *table == Table::Accounting).count(),
            400
        );
    }
}
