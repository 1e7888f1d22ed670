//! Tasks that misbehave: an attempt must not affect other attempts or leave anything behind.

use crate::bench::*;
use crate::harness::*;
use raftgrid_proto::limits::RESULT_BYTES_MAX;
use raftgrid_worker::executor::{StopReason, StopSignal};
use raftgrid_worker::host::Host;
use raftgrid_worker::limits::LOG_KEPT_BYTES;

/// Starts a daemon in a session of its own and without the task's environment. Neither the process
/// group nor a variable leads to it.
fn daemon(pids: &std::path::Path) -> String {
    let start = "env -i PATH=\"$PATH\" setsid sh -c";
    format!("{start} 'echo $$ > {}; exec sleep 600' >/dev/null 2>&1 </dev/null &", pids.display())
}

#[test]
fn a_daemon_that_a_task_started_ends_with_the_task() {
    let mut bench = bench();
    let pids = bench.folder.path().join("pids");
    let script =
        format!("{} while [ ! -s {} ]; do sleep 0.01; done", daemon(&pids), pids.display());
    assert_eq!(bench.run(shell(7, &script)).code, 0);
    let pid = numbers_in(&pids, 1)[0];
    assert!(!is_running(pid), "it is dead before the exit is reported");
}

#[test]
fn a_daemon_of_a_task_that_is_killed_is_killed_too_even_if_it_holds_the_output_open() {
    let mut bench = bench();
    let pids = bench.folder.path().join("pids");
    // The second daemon keeps the task's pipes open.
    let script = format!(
        "{} setsid sh -c 'echo $$ >> {}.open; exec sleep 600' & sleep 600",
        daemon(&pids),
        pids.display()
    );
    let lease = bench.launch(shell(7, &script));
    let found = [numbers_in(&pids, 1)[0], numbers_in(&pids.with_extension("open"), 1)[0]];
    assert!(found.iter().all(|pid| is_running(*pid)));
    bench.host.stop(&lease, StopSignal::Kill, &StopReason::Fenced);
    assert_eq!(bench.exit().code, 137);
    assert!(!found.iter().any(|pid| is_running(*pid)));
}

#[test]
fn the_reaper_kills_everything_that_the_tasks_of_a_dead_worker_started() {
    let mut bench = bench();
    let pids = bench.folder.path().join("pids");
    bench.launch(shell(7, &format!("{} sleep 600", daemon(&pids))));
    let pid = numbers_in(&pids, 1)[0];
    let reaper = |generation: u64| {
        let mut command = std::process::Command::new(env!("CARGO_BIN_EXE_workerd"));
        command
            .args(["run-task", "reaper", &generation.to_string()])
            .arg(bench.folder.path().join("run"));
        command.stdin(std::process::Stdio::piped()).spawn().expect("it starts")
    };
    // `wait` closes the reaper's standard input, as the kernel does when the worker dies.
    assert!(reaper(bench.generation + 1).wait().expect("ours").success());
    assert!(is_running(pid), "the task belongs to another worker of this directory");
    assert!(reaper(bench.generation).wait().expect("ours").success());
    assert!(!is_running(pid));
    assert_eq!(bench.exit().code, 137);
}

#[test]
fn a_task_s_libraries_are_for_its_program_only() {
    let mut bench = bench();
    let script = "echo \"$LD_LIBRARY_PATH,$RAFTGRID_PROGRAM_LD_LIBRARY_PATH\"";
    let data = serde_json::json!({
        "argv": ["sh", "-c", script],
        "env": {"LD_LIBRARY_PATH": "/of/the/task"},
    });
    let exit = bench.run(task(7, "command", &data.to_string()));
    assert!(exit.result_data.contains("/of/the/task,\\n"), "{exit:?}");
}

#[test]
fn a_suspended_task_can_be_killed() {
    let mut bench = bench();
    let pids = bench.folder.path().join("pids");
    // SIGTERM may come before the shell has stopped itself.
    let lease = bench.launch(shell(
        7,
        &format!("trap '' TERM; echo $$ > {}; kill -STOP $$; sleep 600", pids.display()),
    ));
    let pid = numbers_in(&pids, 1)[0];
    bench.host.stop(&lease, StopSignal::Terminate, &StopReason::Cancelled);
    bench.host.stop(&lease, StopSignal::Kill, &StopReason::Cancelled);
    assert_eq!(bench.exit().code, 137);
    assert!(!is_running(pid));
}

#[test]
fn files_that_an_attempt_writes_next_to_its_code_are_invisible_to_others() {
    let mut bench = bench();
    let script = "import os\nimport helper\nprint(helper.X, os.path.exists('mark'))\n\
                  open('mark', 'w').write('1')\nopen('helper.py', 'w').write('X = 666')\n";
    bench
        .control_plane
        .change(|plan| plan.artifact = tar_of(&[("train.py", script), ("helper.py", "X = 5")]));
    for epoch in [7, 8, 9] {
        let mut attempt = task(epoch, "python", r#"{"script":"train.py"}"#);
        attempt.mut_spec().set_bundle_artifact("9".to_owned());
        let exit = bench.run(attempt);
        let result: serde_json::Value = serde_json::from_str(&exit.result_data).expect("JSON");
        assert_eq!(result["stdout_tail"], "5 False\n", "attempt {epoch}: {exit:?}");
    }
    assert_eq!(
        bench.control_plane.change(|plan| plan.artifact_fetches),
        1,
        "fetched once for the machine"
    );
    // Its copy of the code is removed after its end.
    let folder = attempt_folder(bench.folder.path(), 9);
    let code = folder.join("code");
    let deadline = std::time::Instant::now() + WAIT_TIMEOUT;
    while code.exists() {
        assert!(std::time::Instant::now() < deadline, "{} stays", code.display());
        std::thread::sleep(std::time::Duration::from_millis(5));
    }
    assert!(folder.join("log").exists());
}

#[test]
fn an_attempt_starts_with_an_empty_folder_even_if_its_epoch_was_used_before() {
    let mut bench = bench();
    let folder = attempt_folder(bench.folder.path(), 7);
    std::fs::create_dir_all(&folder).expect("writable");
    std::fs::write(folder.join("checkpoint"), "old").expect("writable");
    let exit = bench.run(shell(7, "ls"));
    assert!(!exit.result_data.contains("checkpoint"), "{exit:?}");
}

#[test]
fn members_of_a_gang_on_one_machine_share_an_epoch_and_no_folder() {
    let mut bench = bench();
    let begun = bench.folder.path().join("begun");
    let over = bench.folder.path().join("over");
    let first = format!(
        "touch mine {}; while [ ! -e {} ]; do sleep 0.01; done; ls",
        begun.display(),
        over.display()
    );
    bench.launch(shell(7, &first));
    let deadline = std::time::Instant::now() + WAIT_TIMEOUT;
    while !begun.exists() {
        assert!(std::time::Instant::now() < deadline, "it begins");
        std::thread::sleep(std::time::Duration::from_millis(5));
    }
    let mut second = shell(7, "ls");
    second.set_task_id("another".to_owned());
    let exit = bench.run(second);
    assert!(exit.code == 0 && !exit.result_data.contains("mine"), "{exit:?}");
    std::fs::write(&over, "").expect("writable");
    let exit = bench.exit();
    assert!(exit.code == 0 && exit.result_data.contains("mine"), "{exit:?}");
}

#[test]
fn huge_output_is_stored_whole_and_is_bounded_on_disk_and_in_the_result() {
    let mut bench = bench();
    let exit = bench.run(shell(
        7,
        "yes 0123456789abcdef | head -c 150000000; yes x | head -c 5000000 >&2; echo last",
    ));
    assert_eq!(exit.code, 0, "{}", exit.reason);
    assert!(exit.result_data.len() <= RESULT_BYTES_MAX && exit.result_data.contains("last"));
    let log =
        std::fs::metadata(attempt_folder(bench.folder.path(), 7).join("log")).expect("a log").len();
    assert_eq!((exit.log.len(), log), (155_000_005, LOG_KEPT_BYTES));
}

#[test]
fn an_unwritable_disk_is_the_node_s_fault() {
    let mut bench = bench();
    let tasks = bench.folder.path().join("tasks");
    std::fs::remove_dir_all(&tasks).expect("there");
    std::fs::write(&tasks, "").expect("writable");
    let exit = bench.run(shell(7, "true"));
    assert!(
        exit.node_failed && exit.reason.contains("failed to make a folder on this worker"),
        "{exit:?}"
    );
    std::fs::remove_file(&tasks).expect("there");
    std::fs::create_dir(&tasks).expect("writable");
    assert_eq!(bench.run(shell(8, "true")).code, 0, "the next task works");
}

#[test]
fn failures_of_the_node_and_of_the_script_are_distinguished() {
    let mut bench = bench();
    let missing =
        |module: &str| format!("raise ModuleNotFoundError(\"No module named '{module}'\")");
    let cases = [
        (shell(1, "exit 1"), 1, false),
        (shell(2, "exit 127"), 127, false),
        (shell(3, "exit 126"), 126, false),
        (task(4, "command", r#"{"argv":["/etc/passwd"]}"#), 126, true),
        (task(10, "command", r#"{"argv":["no-such-program"]}"#), 127, true),
        (python(5, &missing("raftgrid")), 1, true),
        (python(6, &missing("my_helper")), 1, false),
        (python(7, "raise SystemExit(3)"), 3, false),
        (shell(8, "kill -9 $$"), 137, false),
        (task(9, "quantum", "{}"), 64, false),
    ];
    for (task, code, node_failed) in cases {
        let name = task.task_id.clone();
        let exit = bench.run(task);
        assert_eq!((exit.code, exit.node_failed), (code, node_failed), "{name}: {exit:?}");
    }
}

#[test]
fn the_reason_of_a_long_exception_starts_with_its_first_line() {
    let mut bench = bench();
    let exit = bench.run(python(
        7,
        "raise ValueError('the shapes differ:\\nwant (3, 4)\\n' + 'got\\n' * 100000)",
    ));
    assert_eq!(exit.reason, "ValueError: the shapes differ: … got");
}
