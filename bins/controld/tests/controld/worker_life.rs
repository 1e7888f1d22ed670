//! Workers of a real cluster: their problems are reported, a notice drains them, and keys
//! survive failures.

use std::path::Path;

use crate::harness::{Child, Cluster, wait_for};
use serde_json::Value;

fn json(cluster: &Cluster, line: &[&str]) -> Value {
    let (code, out, errors) = cluster.gridctl(&[line, &["--output", "json"]].concat());
    assert_eq!(code, 0, "{errors}");
    serde_json::from_str(&out).unwrap_or_else(|error| panic!("{error}: {out}"))
}

fn worker(cluster: &Cluster, name: &str, flags: &[&str]) -> Child {
    let mut command = cluster.worker_command(name);
    command.args(flags);
    cluster.spawn(name, &mut command)
}

fn node(cluster: &Cluster, name: &str) -> Option<Value> {
    json(cluster, &["node", "ls"]).as_array()?.iter().find(|node| node["node"] == name).cloned()
}

fn node_with(cluster: &Cluster, name: &str, status: &str) -> Value {
    wait_for("the node's status", || node(cluster, name).filter(|node| node["status"] == status))
}

fn submit(cluster: &Cluster, id: &str, line: &str) {
    let data = serde_json::json!({"argv": ["sh", "-c", line]}).to_string();
    let (code, _, errors) = cluster.gridctl(&[
        "task",
        "run",
        "-d",
        "--max-retries",
        "3",
        "--type",
        "command",
        "--id",
        id,
        "--data",
        &data,
    ]);
    assert_eq!(code, 0, "{errors}");
}

fn task_with(cluster: &Cluster, id: &str, status: &str) -> Value {
    wait_for("the task's status", || {
        Some(json(cluster, &["task", "describe", id])).filter(|task| task["status"] == status)
    })
}

fn write(path: &Path, text: &str) {
    std::fs::write(path, text).expect("writable");
}

#[test]
fn a_worker_with_a_problem_reports_it_and_gets_no_tasks_until_it_is_solved() {
    let cluster = Cluster::start(1, &[]);
    let _worker = worker(&cluster, "w1", &["--gpus-simulated", "2:H100:80GiB"]);
    let node = node_with(&cluster, "w1", "healthy");
    assert_eq!(
        (&node["gpus"][1]["model"], &node["labels"]["os"]),
        (&Value::from("H100"), &Value::from("linux"))
    );
    // Replace the worker's folder with a file, so that the worker cannot write to it.
    let dir = cluster.dir.path().join("w1");
    let aside = cluster.dir.path().join("w1-aside");
    std::fs::rename(&dir, &aside).expect("ours");
    write(&dir, "in the way");
    let node = node_with(&cluster, "w1", "unhealthy");
    let problem = wait_for("the problem", || {
        self::node(&cluster, "w1")
            .and_then(|node| node["problem"].as_str().map(str::to_owned))
            .filter(|it| !it.is_empty())
    });
    assert!(problem.contains("its folder cannot be written"), "{problem} {node}");
    submit(&cluster, "waits", "true");
    let why = wait_for("the reason", || {
        let answer = json(&cluster, &["task", "describe", "waits"]);
        answer["reasons"]
            .as_array()
            .filter(|reasons| !reasons.is_empty())
            .map(|_| answer.to_string())
    });
    assert!(why.contains("node w1: unhealthy"), "{why}");
    std::fs::remove_file(&dir).expect("ours");
    std::fs::rename(&aside, &dir).expect("ours");
    node_with(&cluster, "w1", "healthy");
    task_with(&cluster, "waits", "completed");
}

#[test]
fn a_termination_notice_drains_the_worker_and_its_task_moves() {
    let cluster = Cluster::start(1, &[]);
    let notice = cluster.dir.path().join("notice");
    let mut first = worker(
        &cluster,
        "w1",
        &["--notice-file", &notice.display().to_string(), "--stop-grace", "500ms"],
    );
    node_with(&cluster, "w1", "healthy");
    let go = cluster.dir.path().join("go");
    submit(&cluster, "moves", &format!("until [ -e {} ]; do sleep 0.05; done", go.display()));
    task_with(&cluster, "moves", "running");
    let _second = worker(&cluster, "w2", &[]);
    node_with(&cluster, "w2", "healthy");
    write(&notice, "");
    let status = wait_for("the end of the first worker", || first.exit_status());
    assert_eq!(status.code(), Some(75), "a scheduler must not take it for a finished job");
    let moved = wait_for("the task on the other", || {
        Some(json(&cluster, &["task", "describe", "moves"]))
            .filter(|task| task["node"] == "w2" && task["status"] == "running")
    });
    assert!(node(&cluster, "w1").is_none(), "it has deregistered: {moved}");
    write(&go, "");
    task_with(&cluster, "moves", "completed");
}

#[test]
fn the_worker_inside_a_replica_returns_its_task_during_a_notice() {
    let folder = tempfile::tempdir().expect("a folder");
    let notice = folder.path().join("notice");
    let file = crate::workers::worker_file(&format!("notice_file = {notice:?}"));
    let cluster = Cluster::start(1, &["--worker-config", file.to_str().expect("UTF-8")]);
    submit(&cluster, "waits", "sleep 600");
    task_with(&cluster, "waits", "running");
    write(&notice, "");
    task_with(&cluster, "waits", "pending");
    node_with(&cluster, "controld-1", "unhealthy");
    std::fs::remove_file(&notice).expect("it exists");
    task_with(&cluster, "waits", "running");
}

#[test]
fn keys_are_compared_and_set_although_the_leader_is_killed() {
    let cluster = Cluster::start(3, &[]);
    let first = wait_for("the cluster version", || {
        let (code, out, _) = cluster.gridctl(&["kv", "put", "a/one", "hello", "--output", "json"]);
        (code == 0).then(|| {
            serde_json::from_str::<Value>(&out).expect("JSON")["revision"]
                .as_u64()
                .expect("a number")
        })
    });
    let (code, out, _) = cluster.gridctl(&["kv", "get", "a/one"]);
    assert_eq!((code, out.as_str()), (0, "hello"));
    let leader = cluster.leader();
    cluster.kill(leader);
    let (code, _, errors) = cluster.gridctl(&["kv", "put", "a/one", "mine", "--if-revision", "0"]);
    assert!(code == 1 && errors.contains(&format!("it has revision {first}")), "{code} {errors}");
    let swapped =
        json(&cluster, &["kv", "put", "a/one", "mine", "--if-revision", &first.to_string()]);
    let (code, ..) =
        cluster.gridctl(&["kv", "put", "a/one", "theirs", "--if-revision", &first.to_string()]);
    assert_eq!(code, 1, "the key was changed before");
    cluster.start_replica(leader);
    cluster.wait_caught_up(leader);
    let got = json(&cluster, &["kv", "get", "a/one"]);
    assert_eq!((&got["value"], &got["revision"]), (&Value::from("mine"), &swapped["revision"]));
    let (code, ..) = cluster.gridctl(&["kv", "rm", "a/one"]);
    let (absent, _, errors) = cluster.gridctl(&["kv", "get", "a/one"]);
    assert!(code == 0 && absent == 1 && errors.contains("does not exist"), "{errors}");
    assert_eq!(json(&cluster, &["kv", "ls", "a/"]), serde_json::json!([]));
}
