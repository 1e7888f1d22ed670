//! The process host with real processes.

use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::bench::*;
use crate::harness::*;
use raftgrid_proto::v1::Job;
use raftgrid_worker::executor::{StopReason, StopSignal};
use raftgrid_worker::host::Host;
use raftgrid_worker::{HostError, LeaseId, WorkerDir};
use rustix::process::{Pid, Signal, kill_process_group};

fn json(text: &str) -> serde_json::Value {
    serde_json::from_str(text).unwrap_or_else(|error| panic!("{error}: {text}"))
}

#[test]
fn a_command_gives_its_exit_code_and_output_and_reads_its_stdin() {
    let mut bench = bench();
    let data = r#"{"argv":["sh","-c","read x; echo \"$x $GREETING\"; pwd"],
        "env":{"GREETING":"there"},"stdin":"hello\n"}"#;
    let exit = bench.run(task(7, "command", data));
    let result = json(&exit.result_data);
    assert_eq!((exit.code, result["exit_code"].as_i64()), (0, Some(0)), "{exit:?}");
    let output = result["stdout_tail"].as_str().expect("text");
    let folder = attempt_folder(bench.folder.path(), 7);
    let name = folder.file_name().and_then(|name| name.to_str()).expect("a name");
    assert!(output.starts_with("hello there\n") && output.trim_end().ends_with(name), "{output}");
    let log = std::fs::read_to_string(folder.join("log")).expect("a log");
    assert!(log.starts_with("hello there"));
}

#[test]
fn the_outputs_of_a_task_are_stored_also_if_it_fails() {
    let mut bench = bench();
    let mut task =
        task(7, "command", r#"{"argv":["sh","-c","mkdir out; echo 0.5 > out/loss; exit 3"]}"#);
    task.mut_spec()
        .set_outputs(vec!["out/loss".to_owned(), "out".to_owned(), "missing".to_owned()].into());
    let id = task.task_id.clone();
    let exit = bench.run(task);
    assert_eq!(exit.code, 3, "{exit:?}");
    let stored = bench.control_plane.change(|script| script.stored.clone());
    assert_eq!(stored.keys().cloned().collect::<Vec<_>>(), [format!("{id}/outputs/loss")]);
    assert_eq!(bench.control_plane.store.paths(&format!("{id}/outputs/out.tar")), ["", "loss"]);
    assert_eq!(stored[&format!("{id}/outputs/loss")], b"0.5\n");
    let log = &exit.log;
    assert!(
        log.contains(&format!("get it with: gridctl artifact get {id}/outputs/loss FILE\n")),
        "{log}"
    );
    assert!(!log.contains("is not stored"), "{log}");
}

#[test]
fn a_missing_output_fails_the_task_unless_it_is_optional() {
    let mut bench = bench();
    let mut task = shell(7, "true");
    task.mut_spec().set_outputs(vec!["missing".to_owned()].into());
    let exit = bench.run(task);
    assert!(
        exit.code == 66 && exit.reason.starts_with("output missing is not stored: No such file"),
        "{exit:?}"
    );
    let mut task = shell(8, "true");
    task.mut_spec().set_optional_outputs(vec!["missing".to_owned()].into());
    assert_eq!(bench.run(task).code, 0);
}

#[test]
fn an_output_waits_until_the_cluster_takes_it_and_lost_files_are_named() {
    let mut bench = bench();
    bench.control_plane.change(|script| script.failed_uploads = Some(0));
    let mut task = shell(7, "echo 1 > model; echo 2 > forgotten.pt");
    task.mut_spec().set_outputs(vec!["model".to_owned()].into());
    bench.launch(task);
    bench.control_plane.wait("uploads", |script| script.failed_uploads.take_if(|count| *count > 2));
    let exit = bench.exit();
    let log = &exit.log;
    assert!(
        exit.code == 0
            && log.contains("waits to store the output model")
            && log.contains("forgotten.pt"),
        "{log}"
    );
    assert_eq!(
        bench.control_plane.change(|script| script.stored["task-7/outputs/model"].clone()),
        b"1\n"
    );
}

#[test]
fn an_attempt_that_is_stopped_before_its_output_is_stored_is_incomplete() {
    let mut bench = bench();
    bench.control_plane.change(|script| script.failed_uploads = Some(0));
    let mut task = task(7, "command", r#"{"argv":["touch","model"]}"#);
    task.mut_spec().set_outputs(vec!["model".to_owned()].into());
    let lease = bench.launch(task);
    bench
        .control_plane
        .wait("an upload", |script| script.failed_uploads.filter(|count| *count > 0));
    bench.host.stop(&lease, StopSignal::Kill, &StopReason::Fenced);
    let exit = bench.exit();
    assert!(!exit.complete, "{exit:?}");
}

#[test]
fn a_script_that_raises_gives_its_last_line_as_the_reason() {
    let mut bench = bench();
    let exit =
        bench.run(task(7, "python", r#"{"code":"print('so far')\nraise ValueError('bad')"}"#));
    assert_eq!((exit.code, exit.reason.as_str()), (1, "ValueError: bad"));
    assert_eq!(json(&exit.result_data)["stdout_tail"], "so far\n");
}

#[test]
fn tasks_that_cannot_start_fail_with_one_line() {
    let mut bench = bench();
    bench.control_plane.change(|script| script.artifact = tar_of(&[("train.py", "")]));
    let mut missing_script = task(4, "python", r#"{"script":"tain.py"}"#);
    missing_script.mut_spec().set_bundle_artifact("9".to_owned());
    let cases = [
        (task(1, "quantum", "{}"), 64, "unknown task type `quantum`"),
        (task(2, "command", "{not json"), 65, "task_data is not the JSON"),
        (
            task(3, "command", r#"{"argv":["no-such-program"]}"#),
            127,
            "program `no-such-program` does not exist",
        ),
        (missing_script, 66, "script `tain.py` is not in the bundle, which has train.py"),
    ];
    for (task, code, part) in cases {
        let exit = bench.run(task);
        assert!(
            exit.code == code && exit.reason.contains(part) && !exit.reason.contains('\n'),
            "{exit:?}"
        );
    }
}

#[test]
fn a_matmul_task_computes_the_golden_checksum_in_a_child() {
    let mut bench = bench();
    let exit = bench.run(task(7, "matmul", r#"{"n":64,"seed":7}"#));
    let result = json(&exit.result_data);
    assert_eq!(
        result["checksum"].as_f64().map(f64::to_bits),
        Some(0xc040_40b6_ac1c_49cc),
        "{exit:?}"
    );
    assert!(
        result["n"] == 64
            && result["gflops"].as_f64().is_some()
            && result["seconds"].as_f64().is_some()
    );
}

#[test]
fn killing_a_task_kills_its_grandchildren() {
    let mut bench = bench();
    let pids = bench.folder.path().join("pids");
    let script = format!(
        "sleep 600 & echo $! >> {0}; sh -c 'echo $$ >> {0}; exec sleep 600' & wait",
        pids.display()
    );
    let data = serde_json::json!({"argv": ["sh", "-c", script]}).to_string();
    let lease = bench.launch(task(7, "command", &data));
    let grandchildren = numbers_in(&pids, 2);
    assert!(grandchildren.iter().all(|pid| is_running(*pid)));
    bench.host.stop(&lease, StopSignal::Kill, &StopReason::Fenced);
    assert_eq!(bench.exit().code, 137);
    grandchildren.into_iter().for_each(wait_until_dead);
}

#[test]
fn background_processes_end_with_their_task() {
    let mut bench = bench();
    let pids = bench.folder.path().join("pids");
    let script = format!("sleep 600 >/dev/null 2>&1 & echo $! > {}", pids.display());
    let data = serde_json::json!({"argv": ["sh", "-c", script]}).to_string();
    assert_eq!(bench.run(task(7, "command", &data)).code, 0);
    wait_until_dead(numbers_in(&pids, 1)[0]);
}

#[test]
fn a_task_may_handle_sigterm() {
    let mut bench = bench();
    let ready = bench.folder.path().join("ready");
    let script = format!(
        "trap 'echo saved; exit 5' TERM; echo 1 > {}; while :; do sleep 0.01; done",
        ready.display()
    );
    let data = serde_json::json!({"argv": ["sh", "-c", script]}).to_string();
    let lease = bench.launch(task(7, "command", &data));
    numbers_in(&ready, 1);
    bench.host.stop(&lease, StopSignal::Terminate, &StopReason::Cancelled);
    let exit = bench.exit();
    assert_eq!(
        (exit.code, json(&exit.result_data)["stdout_tail"].as_str()),
        (5, Some("saved\n")),
        "{exit:?}"
    );
}

#[test]
fn a_script_can_save_behind_a_shell_or_a_pipe() {
    let code = "import os, signal, time\n\
                signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])\n\
                parent = os.getppid()\n\
                print(1, file=open(os.environ['READY'], 'w'), flush=True)\n\
                signal.sigwait([signal.SIGTERM])\n\
                while os.getppid() == parent: time.sleep(0.01)\n\
                print('x' * 200_000, flush=True)\n\
                open('saved', 'w').close()";
    let mut bench = bench();
    for (epoch, line) in
        (1..).zip(["python3 -c \"$CODE\"; true", "python3 -c \"$CODE\" 2>&1 | tee out; true"])
    {
        let ready = bench.folder.path().join(format!("ready-{epoch}"));
        let data =
            serde_json::json!({"argv": ["sh", "-c", line], "env": {"CODE": code, "READY": ready}});
        let mut task = task(epoch, "command", &data.to_string());
        task.mut_spec().set_outputs(vec!["saved".to_owned()].into());
        let lease = bench.launch(task);
        numbers_in(&ready, 1);
        bench.host.stop(&lease, StopSignal::Terminate, &StopReason::Drained);
        let exit = bench.exit();
        let name = format!("task-{epoch}/outputs/saved");
        assert!(
            bench.control_plane.change(|script| script.stored.contains_key(&name)),
            "{line}: {}",
            exit.reason
        );
    }
}

/// Starts `python3 | READER`, and returns the id of its process group. `code` runs once the host
/// has opened that pipe.
fn launch_behind_pipe(bench: &mut Bench, code: &str, reader: &str) -> (LeaseId, i32) {
    let ready = bench.folder.path().join("ready");
    let host = std::process::id();
    let code = format!(
        "import os, signal, time\nsignal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])\n\
         while os.system(f'ls -l /proc/{host}/fd | grep -qF \
         {{os.readlink(\"/proc/self/fd/1\")}}'): time.sleep(0.1)\nprint(os.getpgrp(), \
         file=open(os.environ['READY'], 'w'), flush=True)\n{code}"
    );
    let line = format!("python3 -c \"$CODE\" | {reader}");
    let data =
        serde_json::json!({"argv": ["sh", "-c", line], "env": {"CODE": code, "READY": ready}});
    let lease = bench.launch(task(7, "command", &data.to_string()));
    (lease, numbers_in(&ready, 1)[0])
}

#[test]
fn a_script_can_save_behind_a_pipe_if_slurm_signals_all_processes() {
    let code = "signal.sigwait([signal.SIGTERM])\n\
                print('x' * 200_000, flush=True)\n\
                open(os.environ['READY'] + '-saved', 'w').close()";
    let is_signalled = Arc::new(AtomicBool::new(false));
    let mut bench = bench_with(|config| config.is_signalled = is_signalled.clone());
    let (lease, group) =
        launch_behind_pipe(&mut bench, code, "sh -c 'echo $$ > $READY-tee; exec tee out'");
    let tee = numbers_in(&bench.folder.path().join("ready-tee"), 1)[0];
    is_signalled.store(true, Ordering::SeqCst);
    kill_process_group(Pid::from_raw(group).expect("a pid"), Signal::TERM).expect("ours");
    wait_until_dead(tee);
    bench.host.stop(&lease, StopSignal::Terminate, &StopReason::Drained);
    let exit = bench.exit();
    assert!(bench.folder.path().join("ready-saved").exists(), "{}", exit.log);
}

#[test]
fn the_writer_of_a_pipe_still_ends_with_its_reader() {
    let mut bench = bench();
    launch_behind_pipe(&mut bench, "while True: print('y')", "head -n 1");
    let exit = bench.exit();
    assert!(exit.code == 0 && exit.log.contains("BrokenPipeError"), "{exit:?}");
}

#[test]
fn a_task_dies_with_its_worker() {
    // The shell acts as the worker: it starts run-task with itself as the parent and is killed.
    let shim = env!("CARGO_BIN_EXE_workerd");
    let script = format!(
        "{shim} run-task --parent $$ --tag 1 exec -- sh -c 'echo $$; exec sleep 600' & wait"
    );
    let mut worker =
        Command::new("sh").args(["-c", &script]).stdout(Stdio::piped()).spawn().expect("a shell");
    let mut line = String::new();
    let output = worker.stdout.take().expect("piped");
    std::io::BufRead::read_line(&mut std::io::BufReader::new(output), &mut line).expect("a line");
    let pid: i32 = line.trim().parse().expect("a pid");
    assert!(is_running(pid));
    worker.kill().expect("ours");
    worker.wait().expect("ours");
    wait_until_dead(pid);
}

#[test]
fn the_shim_runs_nothing_if_the_worker_has_died() {
    let output = Command::new(env!("CARGO_BIN_EXE_workerd"))
        .args(["run-task", "--parent", "1", "--tag", "1", "exec", "--", "echo", "ran"])
        .output()
        .expect("it starts");
    assert_eq!((output.status.code(), output.stdout.as_slice()), (Some(75), &b""[..]));
}

#[test]
fn a_train_task_gets_the_reproducible_environment_and_its_job_s_numbers() {
    let mut bench = bench();
    let script = "import json, os, sys, helper\nprint(json.dumps([dict(os.environ), sys.argv, \
                  helper.X, os.listdir('.')]))";
    let mut job = Job::new();
    job.mut_task_ids().push("task-7".to_owned());
    job.mut_spec().mut_train().set_shards(6);
    job.mut_spec().mut_train().set_platform("portable".to_owned());
    job.mut_spec().mut_train().set_openblas_coretype("Haswell".to_owned());
    bench.control_plane.change(|plan| {
        plan.artifact = tar_of(&[("train.py", script), ("helper.py", "X = 5")]);
        plan.job = job;
    });
    let trainer = |epoch| {
        let mut trainer =
            task(epoch, "train", r#"{"job":"digits","script":"train.py","args":["--fast"]}"#);
        trainer.set_job_id("digits".to_owned());
        trainer.mut_spec().set_bundle_artifact("9".to_owned());
        trainer
    };
    let exit = bench.run(trainer(7));
    assert_eq!(exit.code, 0, "{exit:?}");
    let result = json(&exit.result_data);
    let seen = json(result["stdout_tail"].as_str().expect("text"));
    let expected = [
        ("OMP_NUM_THREADS", "1"),
        ("OPENBLAS_NUM_THREADS", "1"),
        ("PYTHONHASHSEED", "0"),
        ("OPENBLAS_CORETYPE", "Haswell"),
        ("RAFTGRID_TASK_API", "127.0.0.1:1"),
        ("RAFTGRID_JOB", "digits"),
        ("RAFTGRID_TASK", "task-7"),
        ("RAFTGRID_ATTEMPT", "1"),
        ("RAFTGRID_NUM_SHARDS", "6"),
        ("RAFTGRID_CONFIG", "{}"),
    ];
    for (name, value) in expected {
        assert_eq!(seen[0][name], value, "{name}");
    }
    assert_eq!(
        seen[0]["RAFTGRID_BUNDLE"].as_str().map(str::len),
        Some(64),
        "the digest, the same on every worker"
    );
    assert_eq!((&seen[1][1], &seen[2]), (&"--fast".into(), &5.into()));
    assert!(
        seen[3].as_array().expect("a list").contains(&"helper.py".into()),
        "it starts in the bundle's folder"
    );
    let token = seen[0]["RAFTGRID_TOKEN"].as_str().expect("a token");
    let context = bench.table.by_token(token).expect("known until `forget`");
    assert!(context.init_task && context.num_shards == 6);
    // The second trainer on this machine uses the cached bundle.
    assert_eq!(bench.run(trainer(8)).code, 0);
    assert_eq!(bench.control_plane.change(|script| script.artifact_fetches), 1);
    bench.host.forget(&LeaseId { task_id: "task-7".to_owned(), epoch: 7 });
    assert!(bench.table.by_token(token).is_none() && context.is_fenced());
}

#[test]
fn a_result_set_by_the_process_replaces_its_output() {
    let mut bench = bench();
    let ready = bench.folder.path().join("ready");
    let code = format!("print(1, file=open({:?}, 'w'), flush=True)\ninput()", ready);
    // Standard input stays open until the test has set the result.
    let fifo = bench.folder.path().join("fifo");
    assert!(Command::new("mkfifo").arg(&fifo).status().expect("mkfifo exists").success());
    let script = format!("python3 -c \"$CODE\" < {}", fifo.display());
    let data = serde_json::json!({"argv": ["sh", "-c", script], "env": {"CODE": code}}).to_string();
    let lease = bench.launch(task(7, "command", &data));
    let mut gate = std::fs::OpenOptions::new().write(true).open(&fifo).expect("the reader comes");
    numbers_in(&ready, 1);
    bench.table.find(&lease).expect("it runs").set_result(r#"{"accuracy":0.97}"#.to_owned());
    std::io::Write::write_all(&mut gate, b"go\n").expect("the reader is there");
    drop(gate);
    assert_eq!(bench.exit().result_data, r#"{"accuracy":0.97}"#);
}

#[test]
fn a_task_that_is_stopped_before_it_has_a_process_never_gets_one() {
    let mut bench = bench();
    // The stop arrives while the attempt is being prepared.
    let lease = bench.launch(task(7, "command", r#"{"argv":["sleep","600"]}"#));
    bench.host.stop(&lease, StopSignal::Kill, &StopReason::Revoked);
    let exit = bench.exit();
    assert!([137, 143].contains(&exit.code), "{exit:?}");
}

#[test]
fn two_workers_cannot_share_a_directory() {
    let bench = bench();
    assert!(matches!(WorkerDir::take(bench.folder.path(), &silent()), Err(HostError::Busy(_))));
}
