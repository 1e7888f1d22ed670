//! A complete worker with a scripted control plane, from assignment to report.

use std::sync::Arc;

use crate::harness::*;
use raftgrid_proto::v1::{Lease, TaskStatus};
use raftgrid_worker::{TaskTable, Worker, WorkerDir, WorkerEnd};

fn start(control_plane: &Arc<FakeControlPlane>, folder: &tempfile::TempDir) -> Worker {
    let dir = WorkerDir::take(folder.path(), &silent()).expect("free");
    let config = config(folder.path().to_owned());
    Worker::start(
        config,
        dir,
        "127.0.0.1:1".to_owned(),
        control_plane.clone(),
        TaskTable::new(),
        &silent(),
    )
    .expect("it starts")
}

/// A task that writes its pid and ignores SIGTERM.
fn stubborn(
    epoch: u64,
    folder: &tempfile::TempDir,
) -> (raftgrid_proto::v1::Task, std::path::PathBuf) {
    let pids = folder.path().join(format!("pid-{epoch}"));
    let script = format!("trap '' TERM; echo $$ > {}; exec sleep 600", pids.display());
    let data = serde_json::json!({"argv": ["sh", "-c", script]}).to_string();
    (task(epoch, "command", &data), pids)
}

fn lease(epoch: u64) -> Lease {
    Lease { task_id: format!("task-{epoch}"), epoch, ..Default::default() }
}

#[test]
fn a_task_is_started_run_logged_and_reported_once() {
    let control_plane = control_plane();
    let folder = tempfile::tempdir().expect("a folder");
    let worker = start(&control_plane, &folder);
    // The task must not end between two heartbeats.
    let go = folder.path().join("go");
    let shell = format!("until [ -e {} ]; do sleep 0.01; done; echo hello", go.display());
    let data = serde_json::json!({"argv": ["sh", "-c", shell]}).to_string();
    control_plane.change(|script| script.tasks.push_back(task(7, "command", &data)));
    control_plane.wait("a renewal", |script| {
        script
            .heartbeats
            .iter()
            .any(|beat| beat.held.iter().any(|held| held.epoch == 7))
            .then_some(())
    });
    std::fs::write(&go, "").expect("writable");
    let report = control_plane.report_of(7);
    assert_eq!((report.final_status, report.exit_code), (TaskStatus::COMPLETED, 0), "{report:?}");
    assert!(report.result_data.contains("hello"));
    control_plane.wait("the log", |script| {
        (script.logs.get(&7).map(|(log, _)| log.as_slice()) == Some(b"hello\n")).then_some(())
    });
    worker.drain();
    assert!(matches!(worker.join(), WorkerEnd::Drained));
    control_plane.change(|script| {
        assert_eq!(script.started, [("task-7".to_owned(), 7)]);
        assert_eq!(script.reports.len(), 1);
        assert!(script.deregistered);
        assert!(
            script.heartbeats[0].node.is_some() && script.heartbeats[0].boot_nonce != 0,
            "the first heartbeat registers"
        );
    });
}

#[test]
fn a_disconnected_worker_freezes_its_tasks_until_it_knows_their_leases() {
    let control_plane = control_plane();
    let folder = tempfile::tempdir().expect("a folder");
    control_plane.change(|script| script.lease_ttl_ms = Some(6_000));
    let _worker = start(&control_plane, &folder);
    let (task, pids) = stubborn(7, &folder);
    control_plane.change(|script| script.tasks.push_back(task));
    let pid = numbers_in(&pids, 1)[0];
    control_plane.change(|script| script.silent = true);
    wait_until_frozen(pid, true);
    control_plane.change(|script| script.silent = false);
    wait_until_frozen(pid, false);
    control_plane.change(|script| script.silent = true);
    wait_until_frozen(pid, true);
    control_plane.change(|script| {
        script.silent = false;
        script.revoked = vec![lease(7)];
    });
    wait_until_dead(pid);
    control_plane.change(|script| assert!(script.reports.is_empty(), "{:?}", script.reports));
}

#[test]
fn a_program_can_ask_for_another_attempt_only_a_few_times() {
    let control_plane = control_plane();
    let folder = tempfile::tempdir().expect("a folder");
    let _worker = start(&control_plane, &folder);
    let data = r#"{"argv":["sh","-c","echo the database is busy >&2; exit 75"]}"#;
    control_plane.change(|script| script.tasks.push_back(task(7, "command", data)));
    let report = control_plane.report_of(7);
    assert!(report.exit_code == 75 && report.infrastructure, "retried with a limit: {report:?}");
    assert_eq!(
        report.reason,
        "the program asked for another attempt with exit code 75: the database is busy"
    );
}

#[test]
fn a_revoked_task_is_killed_and_never_reported() {
    let control_plane = control_plane();
    let folder = tempfile::tempdir().expect("a folder");
    let worker = start(&control_plane, &folder);
    let (task, pids) = stubborn(7, &folder);
    control_plane.change(|script| script.tasks.push_back(task));
    let pid = numbers_in(&pids, 1)[0];
    control_plane.change(|script| script.revoked = vec![lease(7)]);
    wait_until_dead(pid);
    control_plane.wait("the slot", |script| {
        script.heartbeats.last().filter(|beat| beat.held.is_empty()).map(|_| ())
    });
    drop(worker);
    control_plane.change(|script| assert!(script.reports.is_empty(), "{:?}", script.reports));
}

#[test]
fn a_cancelled_task_that_ignores_sigterm_is_killed_after_the_grace() {
    let control_plane = control_plane();
    let folder = tempfile::tempdir().expect("a folder");
    let _worker = start(&control_plane, &folder);
    let (task, pids) = stubborn(7, &folder);
    control_plane.change(|script| script.tasks.push_back(task));
    let pid = numbers_in(&pids, 1)[0];
    control_plane.change(|script| script.stopping = vec![lease(7)]);
    wait_until_dead(pid);
    let report = control_plane.report_of(7);
    assert_eq!((report.final_status, report.reason.as_str()), (TaskStatus::FAILED, "cancelled"));
}

#[test]
fn a_drained_worker_returns_its_tasks() {
    let control_plane = control_plane();
    let folder = tempfile::tempdir().expect("a folder");
    let worker = start(&control_plane, &folder);
    let (task, pids) = stubborn(7, &folder);
    control_plane.change(|script| script.tasks.push_back(task));
    let pid = numbers_in(&pids, 1)[0];
    worker.drain();
    assert!(matches!(worker.join(), WorkerEnd::Drained));
    wait_until_dead(pid);
    let report = control_plane.report_of(7);
    assert_eq!((report.exit_code, report.reason.as_str()), (75, "drained"));
    assert!(!report.infrastructure, "retried without a limit");
    control_plane.change(|script| assert!(script.deregistered));
}

#[test]
fn a_task_that_gets_the_signal_of_its_worker_is_returned_even_if_it_exits_with_0() {
    let control_plane = control_plane();
    let folder = tempfile::tempdir().expect("a folder");
    let config = config(folder.path().to_owned());
    let dir = WorkerDir::take(folder.path(), &silent()).expect("free");
    let is_signalled = config.is_signalled.clone();
    let _worker = Worker::start(
        config,
        dir,
        String::new(),
        control_plane.clone(),
        TaskTable::new(),
        &silent(),
    );
    let pids = folder.path().join("pids");
    let script = format!("trap 'exit 0' TERM; echo $$ > {}; sleep 600 & wait", pids.display());
    control_plane.change(|it| it.tasks.push_back(crate::bench::shell(7, &script)));
    let pid = numbers_in(&pids, 1)[0];
    is_signalled.store(true, std::sync::atomic::Ordering::SeqCst);
    std::process::Command::new("sh")
        .args(["-c", &format!("kill {pid}")])
        .status()
        .expect("a shell");
    let report = control_plane.report_of(7);
    assert_eq!((report.final_status, report.reason.as_str()), (TaskStatus::FAILED, "drained"));
}

#[test]
fn a_program_saves_behind_a_shell_that_has_a_trap_or_that_dies_of_the_signal_of_slurm() {
    for (before, is_slurm) in [("trap : TERM; ", false), ("said=$", false), ("", true)] {
        let control_plane = control_plane();
        let folder = tempfile::tempdir().expect("a folder");
        let config = raftgrid_worker::WorkerConfig {
            stop_grace_ms: 600_000,
            ..config(folder.path().to_owned())
        };
        let is_signalled = config.is_signalled.clone();
        let dir = WorkerDir::take(folder.path(), &silent()).expect("free");
        let worker = Worker::start(
            config,
            dir,
            String::new(),
            control_plane.clone(),
            TaskTable::new(),
            &silent(),
        );
        let worker = worker.expect("it starts");
        let at = folder.path().display();
        // A child that is just starting can miss the signal, so the trap ends it.
        let saves = format!(
            "trap 'kill -9 $!; sleep 0.3; echo saving; touch {at}/saved; exit' TERM; \
             sleep 600 & echo $$ > {at}/pids; wait"
        );
        control_plane.change(|it| {
            it.tasks.push_back(crate::bench::shell(7, &format!("{before}({saves}); true")))
        });
        let shell = numbers_in(&folder.path().join("pids"), 1)[0];
        if is_slurm {
            is_signalled.store(true, std::sync::atomic::Ordering::SeqCst);
            std::process::Command::new("sh")
                .args(["-c", &format!("kill {shell}")])
                .status()
                .expect("a shell");
        } else {
            worker.drain();
        }
        control_plane.report_of(7);
        assert!(folder.path().join("saved").exists());
    }
}
