//! Logs of attempts, and problems of nodes.

use crate::common::*;
use protobuf::Message as _;
use raftgrid_proto::limits::{LOG_HEAD_BYTES, LOG_PIECE_BYTES_MAX, LOG_TAIL_BYTES};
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
fn the_reported_logs_of_the_newest_attempts_stay_until_the_task_is_deleted() {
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

fn write(epoch: u64, write: LogWrite) -> Kind {
    let write = Some(write).into();
    Kind::write_log(WriteLog { task_id: "t".into(), epoch, write, ..WriteLog::default() })
}

fn inline(offset: u64, text: &str) -> LogWrite {
    LogWrite { offset, data: text.into(), ..LogWrite::default() }
}

/// Stores an artifact of this size, and returns the write that adds it to a log.
fn piece(world: &mut World, offset: u64, total_bytes: u64) -> LogWrite {
    let Kind::begin_artifact(upload) = begin("", "log", "", "piece") else { unreachable!() };
    let upload = BeginArtifact { total_bytes, expires_ms: world.now_ms + 1, ..upload };
    let artifact_id = world.ok(Kind::begin_artifact(upload)).number;
    world.ok(commit_artifact(artifact_id, "piece"));
    LogWrite { offset, artifact_id, ..LogWrite::default() }
}

/// Returns the end of the log after the write, and where its inline bytes begin.
fn extent(world: &mut World, epoch: u64, new: LogWrite) -> (u64, u64) {
    let extent =
        LogExtent::parse_from_bytes(&world.ok(write(epoch, new)).data).expect("it decodes");
    (extent.end, extent.inline_from)
}

fn pieces(world: &World, attempt: u32) -> Vec<LogPieceRow> {
    let row = world.row("t");
    let from = |offset| views::log_piece_from(&world.rows, &row, attempt, offset).expect("memory");
    std::iter::successors(from(0), |piece| from(piece.offset + piece.bytes)).collect()
}

#[test]
fn a_write_adds_only_the_bytes_that_the_log_lacks() {
    let mut world = World::with_nodes();
    let epoch = world.running("t", |_| ());
    for (offset, text, end) in [(0, "abc", 3), (0, "abc", 3), (2, "cde", 5), (9, "j", 10)] {
        assert_eq!(extent(&mut world, epoch, inline(offset, text)), (end, 0));
    }
    let stored: Vec<_> = pieces(&world, 1).into_iter().map(|it| (it.offset, it.data)).collect();
    assert_eq!(stored, [(0, b"abcde".to_vec()), (9, b"j".to_vec())]);
    world.must(write(epoch + 1, inline(10, "k")), Outcome::STALE_LEASE);
    world.must(write(epoch, inline(u64::MAX, "k")), Outcome::INVALID);
}

#[test]
fn an_artifact_replaces_the_inline_bytes_and_makes_room_for_more() {
    let mut world = World::with_nodes();
    let epoch = world.running("t", |_| ());
    let text = "x".repeat(64 << 10);
    let end = (0..8).fold(0, |end, _| extent(&mut world, epoch, inline(end, &text)).0);
    world.must(write(epoch, inline(end, "y")), Outcome::PRECONDITION);
    for (offset, bytes) in [(0, end - 1), (1, end)] {
        let unfit = piece(&mut world, offset, bytes);
        assert_eq!(extent(&mut world, epoch, unfit), (end, 0));
    }
    let whole = piece(&mut world, 0, end + 5);
    for _ in 0..2 {
        assert_eq!(extent(&mut world, epoch, whole.clone()), (end + 5, end + 5));
    }
    assert_eq!(extent(&mut world, epoch, inline(end + 5, "y")), (end + 6, end + 5));
    let ids: Vec<u64> = pieces(&world, 1).iter().map(|piece| piece.artifact_id).collect();
    assert_eq!(ids, [whole.artifact_id, 0]);
    let artifact = views::artifact_row(&world.rows, whole.artifact_id).expect("memory");
    assert_eq!(artifact.expect("it is kept").expires_ms, 0);
}

#[test]
fn of_a_log_beyond_the_limit_the_start_and_the_end_stay() {
    let mut world = World::with_nodes();
    let epoch = world.running("t", |_| ());
    let size = LOG_PIECE_BYTES_MAX;
    let offsets = [0, 1, 2, 3].map(|number| LOG_HEAD_BYTES - size + number * size);
    let writes = offsets.map(|offset| piece(&mut world, offset, size));
    for new in &writes {
        extent(&mut world, epoch, new.clone());
    }
    let kept: Vec<u64> = pieces(&world, 1).iter().map(|piece| piece.offset).collect();
    assert_eq!(kept, [offsets[0], offsets[3] + size - LOG_TAIL_BYTES]);
    assert_eq!(state(&world, &writes[1].artifact_id.to_string()), ArtifactState::ARTIFACT_DELETING);
}

#[test]
fn the_logs_of_all_attempts_stay_until_the_task_is_deleted() {
    let mut world = World::with_nodes();
    world.ok(submit("t", |spec| {
        spec.max_retries = 20;
        spec.retries_given = true;
    }));
    let mut artifacts = Vec::new();
    for _ in 0..12 {
        let epoch = world.assign("t", "node-a");
        let first = piece(&mut world, 0, 9);
        artifacts.push(first.artifact_id.to_string());
        extent(&mut world, epoch, first);
        extent(&mut world, epoch, inline(9, "its machine is lost"));
        world.ok(report("t", epoch, TaskStatus::FAILED, |report| report.infrastructure = true));
    }
    assert!((1..=12).all(|attempt| pieces(&world, attempt).len() == 2));
    world.ok(cancel("t"));
    delete(&mut world, "t");
    assert!(artifacts.iter().all(|id| state(&world, id) == ArtifactState::ARTIFACT_DELETING));
    assert!(world.rows.iter().all(|(table, ..)| table != raftgrid_state_machine::Table::LogPiece));
}

#[test]
fn a_resumed_job_keeps_the_logs_of_its_earlier_attempts() {
    let mut world = World::with_nodes();
    world.raise_version();
    let mut spec = gang_spec("j", 1, 1);
    spec.mut_task().mut_checkpoints().path = "out".into();
    world.ok(submit_job(spec));
    let task_id = member("j", 0);
    let epoch = world.assign(&task_id, "node-a");
    let write = Some(inline(0, "Traceback")).into();
    let write = WriteLog { task_id: task_id.clone(), epoch, write, ..WriteLog::default() };
    world.ok(Kind::write_log(write));
    world.ok(report(&task_id, epoch, TaskStatus::FAILED, |report| report.exit_code = 65));
    let before = world.row(&task_id).sequence;
    world.ok(Kind::resume_job(ResumeJob { job_id: "j".into(), ..ResumeJob::default() }));
    let row = world.row(&task_id);
    let piece = views::log_piece_from(&world.rows, &row, 1, 0).expect("memory").expect("a log");
    assert_eq!((row.sequence > before, piece.data), (true, b"Traceback".to_vec()));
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
