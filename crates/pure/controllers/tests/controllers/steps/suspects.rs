//! Tasks that probably end their nodes.

use raftgrid_controllers::limits::{HELD_BACK_CHECK_MS, HELD_BACK_MS, SUDDEN_LOSS_MS};
use raftgrid_controllers::{Action, Config, Input};
use raftgrid_proto::v1::{
    AttemptEnd, AttemptRecord, Command_oneof_kind as Kind, GangMember, JobPhase, Phase, TaskRow,
};

use crate::steps::world::*;

fn attempt(node_id: &str, end: AttemptEnd, started_ms: u64, ended_ms: u64) -> AttemptRecord {
    AttemptRecord {
        node_id: node_id.into(),
        end,
        assigned_ms: started_ms,
        started_ms,
        ended_ms,
        ..AttemptRecord::default()
    }
}

/// Returns a world in which only nodes c and d live.
fn world() -> World {
    let mut world = World::settled();
    ["node-a", "node-b", "node-c", "node-d"].iter().for_each(|node| world.node(node));
    pass(&mut world, 0, &["node-c", "node-d"]);
    world
}

fn cluster_ms(world: &World) -> u64 {
    CLUSTER_MS + world.now - START
}

/// Lets time pass, and then these nodes send a heartbeat. Returns the proposed commands.
fn pass(world: &mut World, ms: u64, alive: &[&str]) -> Vec<Kind> {
    world.now += ms;
    let mut inputs = Vec::new();
    for node in alive {
        inputs.extend(world.heartbeat_input(heartbeat(node)).1);
    }
    commands(&world.step(inputs))
}

/// Returns task 1 after the sudden loss of nodes a and b.
fn suspect(world: &World) -> TaskRow {
    let now = cluster_ms(world);
    let mut row = pending(1);
    row.mut_task().phase = Phase::PHASE_BACKOFF;
    row.not_before_ms = now;
    row.infrastructure_failures = 2;
    row.attempts.push(attempt("node-a", AttemptEnd::ATTEMPT_LOST, now - 9_000, now - 6_000));
    row.attempts.push(attempt("node-b", AttemptEnd::ATTEMPT_LOST, now - 5_000, now));
    row
}

fn make_trainer(row: &mut TaskRow) {
    row.mut_task().task_type = "train".into();
}

fn make_member(row: &mut TaskRow) {
    let index = u32::try_from(row.sequence - 1).expect("small");
    row.set_gang(GangMember { index, min_members: 2, max_members: 2, ..GangMember::default() });
    row.job_sequence = 1;
}

fn is_assigned(commands: &[Kind]) -> bool {
    commands.iter().any(|kind| matches!(kind, Kind::assign(_)))
}

#[test]
fn a_task_whose_nodes_were_lost_waits_until_one_is_back() {
    let mut world = world();
    let row = suspect(&world);
    world.task(row);
    assert!(!is_assigned(&pass(&mut world, 0, &["node-c", "node-d"])));
    let explain = Input::Explain { ticket: 1, task_id: "task-1".into() };
    let summary = world.step(vec![explain]).into_iter().find_map(|action| match action {
        Action::Explained { explanation, .. } => Some(explanation.expect("it waits").summary),
        _ => None,
    });
    let summary = summary.expect("answered");
    assert!(summary.contains("held back: nodes node-b, node-a were lost"), "{summary}");
    assert!(!is_assigned(&pass(&mut world, HELD_BACK_CHECK_MS, &["node-c", "node-d"])));
    assert!(is_assigned(&pass(&mut world, HELD_BACK_CHECK_MS, &["node-b", "node-c", "node-d"])));
}

#[test]
fn a_task_that_is_held_back_may_risk_another_node_later_but_not_the_last_one() {
    for (alive, expected) in [(&["node-c", "node-d"][..], true), (&["node-d"], false)] {
        let mut world = world();
        let row = suspect(&world);
        world.task(row);
        assert!(!is_assigned(&pass(&mut world, 0, alive)));
        assert!(!is_assigned(&pass(&mut world, HELD_BACK_MS - 1, alive)), "too early");
        assert_eq!(
            is_assigned(&pass(&mut world, HELD_BACK_CHECK_MS, alive)),
            expected,
            "{alive:?}"
        );
    }
}

#[test]
fn losses_with_another_cause_never_hold_a_task_back() {
    type Change = fn(&mut TaskRow);
    let cases: [(&str, Change); 6] = [
        ("one node", |row| {
            row.attempts.remove(0);
        }),
        ("the same node twice", |row| row.attempts[0].node_id = "node-b".into()),
        ("a node that is back", |row| row.attempts[0].node_id = "node-d".into()),
        ("a task that ran for a while", |row| {
            row.attempts[0].started_ms = row.attempts[0].ended_ms - SUDDEN_LOSS_MS - 1
        }),
        ("a task that hadn't started", |row| row.attempts[1].started_ms = 0),
        ("a trainer with a gradient between the losses", |row| {
            make_trainer(row);
            row.infrastructure_failures = 1;
        }),
    ];
    for (what, change) in cases {
        let mut world = world();
        let mut row = suspect(&world);
        change(&mut row);
        world.task(row);
        assert!(is_assigned(&pass(&mut world, 0, &["node-c", "node-d"])), "{what}");
    }
}

#[test]
fn a_task_fails_after_the_sudden_loss_of_a_third_node() {
    for (task_type, expected) in [("command", true), ("train", false)] {
        let mut world = world();
        let mut row = running(1, "node-c", 1_000);
        row.mut_task().task_type = task_type.into();
        row.attempts = suspect(&world).attempts;
        row.attempts.push(attempt("node-c", AttemptEnd::ATTEMPT_OPEN, cluster_ms(&world), 0));
        world.task(row);
        pass(&mut world, 0, &["node-d"]);
        let commands = pass(&mut world, Config::local().lease_ttl_ms, &["node-d"]);
        let expiry = commands.iter().find_map(|kind| match kind {
            Kind::expire_lease(expiry) => Some(expiry),
            _ => None,
        });
        let expiry = expiry.expect("the lease is over");
        assert_eq!(
            (expiry.give_up, expiry.reason.contains("node-c, node-b, node-a")),
            (expected, expected)
        );
    }
}

#[test]
fn a_trainer_without_a_gradient_between_its_losses_is_held_back() {
    let mut world = world();
    let mut row = suspect(&world);
    make_trainer(&mut row);
    world.task(row);
    assert!(!is_assigned(&pass(&mut world, 0, &["node-c", "node-d"])));
    assert!(is_assigned(&pass(&mut world, HELD_BACK_CHECK_MS, &["node-b", "node-c", "node-d"])));
}

#[test]
fn a_gang_is_held_back_also_if_it_loses_the_node_of_another_member_each_time() {
    let mut world = world();
    let now = cluster_ms(&world);
    for (sequence, first, second) in [(1, "node-a", "node-c"), (2, "node-d", "node-b")] {
        let mut row = pending(sequence);
        make_member(&mut row);
        row.mut_task().phase = Phase::PHASE_QUEUED;
        row.attempts.push(attempt(first, AttemptEnd::ATTEMPT_REQUEUED, now - 9_000, now - 6_000));
        row.attempts.push(attempt(second, AttemptEnd::ATTEMPT_REQUEUED, now - 5_000, now));
        world.task(row);
    }
    assert!(!is_assigned(&pass(&mut world, 0, &["node-c", "node-d"])));
    assert!(is_assigned(&pass(&mut world, HELD_BACK_CHECK_MS, &["node-a", "node-c", "node-d"])));
}

#[test]
fn a_third_node_pauses_the_job_of_a_trainer_or_gang_that_was_held_back() {
    type Change = fn(&mut TaskRow);
    let cases: [(Change, u64, bool); 3] = [
        (make_trainer, HELD_BACK_MS, true),
        (make_member, HELD_BACK_MS, true),
        (make_trainer, 0, false),
    ];
    for (change, held_ms, expected) in cases {
        let mut world = world();
        let mut row = running(1, "node-c", 1_000);
        change(&mut row);
        row.mut_task().job_id = "digits".into();
        row.infrastructure_failures = 2;
        let lost_ms = cluster_ms(&world) - held_ms;
        row.attempts.push(attempt(
            "node-a",
            AttemptEnd::ATTEMPT_LOST,
            lost_ms - 9_000,
            lost_ms - 6_000,
        ));
        row.attempts.push(attempt("node-b", AttemptEnd::ATTEMPT_LOST, lost_ms - 5_000, lost_ms));
        row.attempts.push(attempt("node-c", AttemptEnd::ATTEMPT_OPEN, cluster_ms(&world), 0));
        world.task(row);
        pass(&mut world, 0, &["node-d"]);
        let commands = pass(&mut world, Config::local().lease_ttl_ms, &["node-d"]);
        assert!(
            commands
                .iter()
                .any(|kind| matches!(kind, Kind::expire_lease(expiry) if !expiry.give_up))
        );
        let pause = commands.iter().find_map(|kind| match kind {
            Kind::fail_job(fail) => Some((
                fail.get_job_id(),
                fail.phase,
                fail.reason.contains("node-c, node-b, node-a"),
            )),
            _ => None,
        });
        assert_eq!(pause, expected.then_some(("digits", JobPhase::JOB_PAUSED, true)));
    }
}
