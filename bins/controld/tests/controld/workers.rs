//! Workers that lack something that tasks need, workers inside replicas, and the logs of tasks.

use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::harness::{Child, Cluster, checkout, program, python, wait_for};
use serde_json::Value;

fn modules() -> String {
    checkout().join("ml-code/src").display().to_string()
}

fn train(cluster: &Cluster, name: &str, more: &[&str]) {
    let script = checkout().join("bins/controld/tests/scripts/line.py").display().to_string();
    let line = [&["train", script.as_str(), "--name", name][..], more].concat();
    let (code, _, errors) = cluster.gridctl(&line);
    assert_eq!(code, 0, "{errors}");
}

fn json(cluster: &Cluster, line: &[&str]) -> Value {
    let (code, out, errors) = cluster.gridctl(&[line, &["--output", "json"]].concat());
    assert_eq!(code, 0, "{errors}");
    serde_json::from_str(&out).expect("it prints JSON")
}

fn wait_done(cluster: &Cluster, name: &str) {
    let (code, out, errors) = cluster.gridctl(&["job", "wait", name, "--timeout", "120s"]);
    assert_eq!(code, 0, "{out}{errors}");
}

/// Creates an executable script to be used as a Python interpreter.
fn interpreter(folder: &Path, name: &str, script: &str) -> PathBuf {
    let path = folder.join(name);
    std::fs::write(&path, script).expect("writable");
    std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o755)).expect("ours");
    path
}

fn worker(cluster: &Cluster, name: &str, python: &str) -> Child {
    let mut command = cluster.worker_command(name);
    command.args(["--python", python, "--python-path", &modules()]);
    cluster.spawn(name, &mut command)
}

fn healthy(cluster: &Cluster, name: &str) -> Value {
    wait_for("the worker", || {
        let nodes = json(cluster, &["node", "ls"]);
        let node = nodes
            .as_array()?
            .iter()
            .find(|node| node["node"] == name && node["status"] == "healthy");
        node.cloned()
    })
}

/// Writes a file for `--worker-config`. Dropping the path deletes the file.
pub(crate) fn worker_file(text: &str) -> tempfile::TempPath {
    let path = tempfile::NamedTempFile::new().expect("a file").into_temp_path();
    std::fs::write(&path, text).expect("writable");
    path
}

#[test]
#[ignore = "needs the Python packages of `make test`"]
fn a_training_runs_through_workers_inside_the_replicas() {
    let python = python();
    let modules = modules();
    let file = worker_file(&format!("python = '{python}'\npython_path = '{modules}'\nslots = 2"));
    let flags = ["--worker-config", file.to_str().expect("UTF-8")];
    let cluster = Cluster::start_steady(3, &flags);
    let node = healthy(&cluster, "controld-1");
    assert_eq!(node["slots"], 2, "{node}");
    train(&cluster, "inside", &["--shards", "3", "--trainers", "3", "--rounds", "5"]);
    wait_done(&cluster, "inside");
    let audit = json(&cluster, &["job", "audit", "inside"]);
    assert_eq!(
        (&audit["accepted"], &audit["lost"]),
        (&Value::from(15), &Value::from(0)),
        "{audit}"
    );
}

#[test]
fn a_worker_or_replica_with_a_missing_python_ends_with_one_line() {
    let file = worker_file("python = '/nowhere/python'");
    let cluster = Cluster::prepare(1, &["--worker-config", file.to_str().expect("UTF-8")]);
    let mut replica = cluster.command(0);
    let mut alone = Command::new(program("workerd"));
    let dir = cluster.dir.path().join("w").display().to_string();
    alone.args(["--dir", dir.as_str(), "--python", "/nowhere/python"]);
    for (command, flag) in [(&mut replica, "python = FILE"), (&mut alone, "--python")] {
        let output = command.output().expect("it starts");
        let text = String::from_utf8_lossy(&output.stderr).into_owned();
        assert_eq!((output.status.code(), text.lines().count()), (Some(1), 1), "{text}");
        assert!(
            text.contains("/nowhere/python: it does not exist; try: ") && text.contains(flag),
            "{text}"
        );
    }
}

#[test]
#[ignore = "needs the Python packages of `make test`"]
fn a_worker_without_the_python_package_accepts_all_tasks_except_trainers() {
    let cluster = Cluster::start(1, &[]);
    let bare = interpreter(cluster.dir.path(), "bare-python", "#!/bin/sh\necho missing raftgrid\n");
    let _worker = worker(&cluster, "bare", &bare.display().to_string());
    assert_eq!(healthy(&cluster, "bare")["unable"], serde_json::json!(["train"]));
    train(&cluster, "waits", &["--shards", "1", "--trainers", "1", "--rounds", "2"]);
    let why = wait_for("the reason", || {
        let answer = json(&cluster, &["task", "describe", "waits/trainer-0"]);
        answer["reasons"]
            .as_array()
            .filter(|reasons| !reasons.is_empty())
            .map(|_| answer.to_string())
    });
    assert!(why.contains("node bare: cannot run tasks of type train"), "{why}");
    let done =
        json(&cluster, &["task", "run", "--type", "command", "--data", r#"{"argv":["true"]}"#]);
    assert_eq!(done["status"], "completed", "{done}");
    let _able = worker(&cluster, "able", &python());
    wait_done(&cluster, "waits");
}

#[test]
#[ignore = "needs the Python packages of `make test`"]
fn a_job_survives_a_worker_with_a_broken_python_if_there_is_another_worker() {
    let cluster = Cluster::start(1, &[]);
    // The interpreter passes the check at the start, but fails when a task runs.
    let script = "#!/bin/sh\n[ \"$1\" = -c ] && { echo missing; exit 0; }\necho tried >> \
                  \"$0.tried\"\nexit 127\n";
    let broken = interpreter(cluster.dir.path(), "broken-python", script);
    let _broken = worker(&cluster, "broken", &broken.display().to_string());
    healthy(&cluster, "broken");
    train(&cluster, "moves", &["--shards", "2", "--trainers", "2", "--rounds", "4"]);
    wait_for("a trainer on the broken worker", || {
        broken.with_extension("tried").exists().then_some(())
    });
    let _able = worker(&cluster, "able", &python());
    wait_done(&cluster, "moves");
    let audit = json(&cluster, &["job", "audit", "moves"]);
    assert_eq!((&audit["accepted"], &audit["lost"]), (&Value::from(8), &Value::from(0)), "{audit}");
}

#[test]
fn a_missing_program_fails_its_task_after_a_limited_number_of_attempts() {
    let cluster = Cluster::start(1, &[]);
    let _one = worker(&cluster, "one", &python());
    let data = r#"{"argv":["no-such-program"]}"#;
    let (code, _, errors) = cluster.gridctl(&[
        "task",
        "run",
        "--max-retries",
        "3",
        "--type",
        "command",
        "--data",
        data,
        "--id",
        "x",
    ]);
    assert_eq!(code, 127, "the exit code of the last attempt");
    assert!(errors.contains("program `no-such-program` does not exist"), "{errors}");
    let attempts =
        json(&cluster, &["task", "describe", "x"])["attempt"].as_u64().expect("a number");
    // The first five failures are blamed on the node. Then the task has one attempt and three
    // retries.
    assert_eq!(attempts, 9);
}

#[test]
fn the_outputs_of_a_failed_task_can_be_fetched() {
    let cluster = Cluster::start(1, &[]);
    let _one = worker(&cluster, "one", &python());
    let data = r#"{"argv":["sh","-c","echo 0.5 > loss.csv; exit 3"]}"#;
    let line =
        ["task", "run", "--type", "command", "--data", data, "--id", "x", "--outputs", "loss.csv"];
    assert_eq!(cluster.gridctl(&line).0, 3);
    let folder = tempfile::tempdir().expect("a folder");
    let file = folder.path().join("loss.csv");
    let (code, _, errors) =
        cluster.gridctl(&["artifact", "get", "x/outputs/loss.csv", file.to_str().expect("UTF-8")]);
    assert_eq!(code, 0, "{errors}");
    assert_eq!(std::fs::read(&file).expect("fetched"), b"0.5\n");
}

#[test]
fn a_retried_task_runs_again_under_a_new_name() {
    let mut cluster = Cluster::start(1, &[]);
    let submit = [
        "task",
        "run",
        "-d",
        "--type",
        "command",
        "--data",
        r#"{"argv":["echo","again"]}"#,
        "--id",
        "x",
    ];
    assert_eq!(cluster.gridctl(&submit).0, 0);
    assert_eq!(cluster.gridctl(&["task", "cancel", "x"]).0, 0);
    let (code, out, errors) = cluster.gridctl(&["task", "retry", "x"]);
    assert_eq!(code, 0, "{errors}");
    assert!(out.contains("runs again as x/retry-1"), "{out}");
    cluster.start_worker("worker-1");
    wait_for("the retried task", || {
        (json(&cluster, &["task", "describe", "x/retry-1"])["status"] == "completed").then_some(())
    });
    assert_eq!(
        json(&cluster, &["task", "describe", "x"])["phase"],
        "cancelled",
        "the cancelled task does not change"
    );
}

#[test]
fn the_log_of_a_task_is_readable_through_every_replica() {
    let mut cluster = Cluster::start(3, &[]);
    cluster.start_worker("worker-1");
    let submit = |id: &str, script: &str| {
        let data = serde_json::json!({"argv": ["sh", "-c", script]}).to_string();
        json(&cluster, &["task", "run", "--type", "command", "--data", &data, "--id", id]);
    };
    submit("speaks", "echo hello; echo there >&2");
    submit("silent", "true");
    let logs_through = |endpoint: &str, id: &str| {
        let output = Command::new(program("gridctl"))
            .args(["task", "logs", id, "--endpoints", endpoint])
            .output()
            .expect("gridctl runs");
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        (output.status.code().unwrap_or(-1), text(&output.stdout), text(&output.stderr))
    };
    for endpoint in cluster.endpoints() {
        let lines = wait_for("the log, which arrives after the result", || {
            let (code, out, _) = logs_through(&endpoint, "speaks");
            (code == 0 && out.lines().count() == 2).then_some(out)
        });
        assert!(lines.contains("hello\n") && lines.contains("there\n"), "{lines}");
        let (code, out, errors) = logs_through(&endpoint, "silent");
        assert_eq!((code, out.as_str()), (0, ""));
        assert!(errors.contains("task silent has no log: it printed nothing"), "{errors}");
    }
}
