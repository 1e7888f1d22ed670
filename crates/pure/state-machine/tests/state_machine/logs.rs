//! Logs of attempts, and problems of nodes.

use crate::common::*;
use raftgrid_proto::v1::{Command_oneof_kind as Kind, *};
use raftgrid_state_machine::views;

fn log(world: &mut World, kind: &str, text: &str) -> String {
    let artifact_id = world.begin("", kind, text);
    let receipts = receipts(text);
    world.ok(Kind::commit_artifact(CommitArtifact {
        artifact_id,
        receipts,
        ..CommitArtifact::default()
    }));
    artifact_id.to_string()
}

fn state(world: &World, id: &str) -> ArtifactState {
    views::find_artifact(&world.rows, id)
        .expect("memory")
        .map_or(ArtifactState::ARTIFACT_DELETING, |row| row.state)
}

#[test]
fn the_logs_of_the_newest_attempts_stay_until_the_task_is_deleted() {
    let mut world = World::with_nodes();
    world.ok(submit("t", |spec| {
        spec.max_retries = 8;
        spec.retries_given = true;
    }));
    let mut logs = Vec::new();
    for attempt in 1..=9 {
        let id = log(&mut world, "log", &format!("attempt {attempt}"));
        let epoch = world.assign("t", "node-a");
        world.ok(report("t", epoch, TaskStatus::FAILED, |report| report.log_artifact = id.clone()));
        assert_eq!(world.task("t").log_artifact, id);
        logs.push(id);
    }
    assert_eq!(state(&world, &logs[0]), ArtifactState::ARTIFACT_DELETING);
    assert!(logs[1..].iter().all(|id| state(&world, id) == ArtifactState::ARTIFACT_COMMITTED));
    delete(&mut world, "t");
    assert!(logs.iter().all(|id| state(&world, id) == ArtifactState::ARTIFACT_DELETING));
}

fn delete(world: &mut World, task_id: &str) {
    let task_sequences = vec![world.row(task_id).sequence];
    assert_eq!(
        world
            .ok(Kind::delete_ended(DeleteEnded { task_sequences, ..DeleteEnded::default() }))
            .number,
        1
    );
}

#[test]
fn a_task_deletes_only_artifacts_of_kind_log() {
    let mut world = World::with_nodes();
    let bundle = log(&mut world, "bundle", "code");
    let epoch = world.running("t", |_| ());
    world.ok(report("t", epoch, TaskStatus::FAILED, |report| report.log_artifact = bundle.clone()));
    world.now_ms += 3_600_000;
    let epoch = world.assign("t", "node-a");
    world.ok(report("t", epoch, TaskStatus::COMPLETED, |_| ()));
    delete(&mut world, "t");
    assert_eq!(state(&world, &bundle), ArtifactState::ARTIFACT_COMMITTED);
}

#[test]
fn the_problem_of_a_node_is_kept_until_it_is_healthy_again() {
    let mut world = World::with_nodes();
    let incarnation = world.node("node-a").incarnation;
    let mut change =
        NodeStatusChange { node_id: "node-a".into(), incarnation, ..NodeStatusChange::default() };
    change.status = NodeStatus::UNHEALTHY;
    change.problem = "the disk is full".into();
    world.ok(Kind::node_status_change(change.clone()));
    assert_eq!(world.node("node-a").problem, "the disk is full");
    change.status = NodeStatus::HEALTHY;
    world.ok(Kind::node_status_change(change));
    assert_eq!(world.node("node-a").problem, "");
}
