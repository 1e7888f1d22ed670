//! `python -m raftgrid.serve` on a real cluster: tasks that are calls of Python functions.

use std::collections::BTreeSet;
use std::fs;
use std::process::Command;

use crate::harness::{Child, Cluster, Signal, checkout, python, spawn, wait_for};
use raftgrid_proto::v1::*;

/// Each call of `note` appends a line.
const FUNCTIONS: &str = r#"
import os, time
import raftgrid.serve

def double(data):
    return {"doubled": 2 * data["value"]}

def note(data):
    with open(os.environ["NOTES"], "a") as file:
        file.write(data["name"] + "\n")
    return data["name"]

def polite(data):
    note(data)
    while not raftgrid.serve.should_stop():
        time.sleep(0.01)

def stubborn(data):
    note(data)
    while not os.path.exists(os.environ["NOTES"] + ".go"):
        time.sleep(0.01)
    return "went on"

def greedy(data):
    import re
    re.match("(a*)*b", "a" * 60)

def odd(data):
    return float("nan")
"#;

struct Calls {
    cluster: Cluster,
}

impl Calls {
    fn start(replicas: u64) -> Self {
        let cluster = Cluster::start(replicas, &[]);
        fs::write(cluster.dir.path().join("calls.py"), FUNCTIONS).expect("writable");
        Self { cluster }
    }

    fn server(&self, name: &str, slots: u32) -> Child {
        let dir = self.cluster.dir.path();
        let cluster = &self.cluster;
        let mut command = Command::new(python());
        command
            .args([
                "-m",
                "raftgrid.serve",
                "--node-id",
                name,
                "--endpoints",
                &cluster.endpoints().join(","),
            ])
            .args(["--slots", &slots.to_string(), "--stop-grace", "0.5", "--dir"])
            .arg(dir.join(name))
            .args(
                ["double", "note", "polite", "stubborn", "odd", "greedy"]
                    .map(|it| format!("--function={it}=calls:{it}")),
            )
            .current_dir(dir)
            .env("NOTES", dir.join("notes"))
            .env("PYTHONPATH", checkout().join("ml-code/src"));
        spawn(&mut command, &dir.join(format!("{name}.log")))
    }

    fn submit(&self, id: &str, task_type: &str, data: &str) {
        let mut request = SubmitTaskRequest::new();
        request.set_task_id(id.to_owned());
        request.set_task_type(task_type.to_owned());
        request.set_task_data(data.as_bytes().to_vec());
        self.cluster.client().submit_task(request).expect("it is accepted");
    }

    fn task(&self, id: &str, wanted: impl Fn(&Task) -> bool) -> Task {
        wait_for("the task's state", || self.cluster.client().get_task(id).ok().filter(&wanted))
    }

    fn finished(&self, id: &str) -> Task {
        self.task(id, |task| matches!(task.status, TaskStatus::COMPLETED | TaskStatus::FAILED))
    }

    fn notes(&self) -> Vec<String> {
        let text = fs::read_to_string(self.cluster.dir.path().join("notes")).unwrap_or_default();
        text.lines().map(str::to_owned).collect()
    }
}

#[test]
fn functions_return_results_fail_and_can_be_cancelled() {
    let calls = Calls::start(1);
    let mut server = calls.server("py", 4);
    calls.submit("d", "double", r#"{"value": 21}"#);
    let done = calls.finished("d");
    assert_eq!((done.status, &*done.result_data), (TaskStatus::COMPLETED, r#"{"doubled":42}"#));
    for (id, task_type, data, why) in [
        ("raises", "double", r#"{"other": 1}"#, "KeyError: 'value'"),
        ("nan", "odd", "", "the result is not JSON"),
    ] {
        calls.submit(id, task_type, data);
        let failed = calls.finished(id);
        assert!(
            failed.status == TaskStatus::FAILED && failed.failure_reason.contains(why),
            "{failed:?}"
        );
    }
    calls.submit("unknown", "triple", "");
    wait_for("the reason, once the scheduler has seen the task", || {
        let why = calls.cluster.client().explain_task("unknown").expect("it waits");
        (why.get_summary()
            == "no node runs tasks of type triple; start a worker or agent that does")
            .then_some(())
    });
    calls.submit("p", "polite", r#"{"name": "p"}"#);
    calls.task("p", |task| task.status == TaskStatus::RUNNING);
    calls.cluster.client().cancel_task("p").expect("it can be cancelled");
    assert!(calls.finished("p").failure_reason.contains("cancelled"));
    // A function that ignores the cancellation takes its process down. The waiting call then runs
    // in the next process.
    calls.submit("s", "stubborn", r#"{"name": "s"}"#);
    calls.task("s", |task| task.status == TaskStatus::RUNNING);
    calls.submit("behind", "double", r#"{"value": 1}"#);
    calls.cluster.client().cancel_task("s").expect("it can be cancelled");
    let status = wait_for("the end of the server", || server.exit_status());
    assert_eq!(status.code(), Some(75), "{status}");
    assert!(calls.finished("s").failure_reason.contains("cancelled"));
    let mut next = calls.server("py", 4);
    assert_eq!(calls.finished("behind").status, TaskStatus::COMPLETED);
    next.signal(Signal::TERM).expect("it runs");
    let status = wait_for("the end of the server", || next.exit_status());
    assert!(status.success(), "{status}");
    let (_, nodes, _) = calls.cluster.gridctl(&["node", "list", "--output", "json"]);
    assert_eq!(nodes.trim(), "[]", "it has deregistered");
}

#[test]
fn every_call_completes_although_a_leader_and_a_server_are_killed() {
    let calls = Calls::start(3);
    let mut first = calls.server("py-1", 8);
    let _second = calls.server("py-2", 8);
    let ids: Vec<String> = (0..60).map(|n| format!("n{n}")).collect();
    for (number, id) in ids.iter().enumerate() {
        calls.submit(id, "note", &format!(r#"{{"name": "{id}"}}"#));
        if number == 20 {
            first.kill();
        }
        if number == 40 {
            let leader = calls.cluster.leader();
            calls.cluster.kill(leader);
        }
    }
    for id in &ids {
        let done = calls.finished(id);
        assert_eq!(
            (done.status, done.result_data),
            (TaskStatus::COMPLETED, format!("\"{id}\"")),
            "{id}"
        );
    }
    let called: BTreeSet<String> = calls.notes().into_iter().collect();
    assert_eq!(called, ids.into_iter().collect());
}

#[test]
fn a_server_without_a_control_plane_exits_and_its_call_runs_again() {
    let calls = Calls::start(1);
    let mut server = calls.server("py", 1);
    calls.submit("s", "stubborn", r#"{"name": "s"}"#);
    calls.task("s", |task| task.status == TaskStatus::RUNNING);
    calls.cluster.kill(0);
    let status = wait_for("the fence", || server.exit_status());
    assert_eq!(status.code(), Some(75), "{status}");
    calls.cluster.start_replica(0);
    let _next = calls.server("py", 1);
    // The second attempt may run only now.
    wait_for("the second attempt", || (calls.notes().len() == 2).then_some(()));
    fs::write(calls.cluster.dir.path().join("notes.go"), "").expect("writable");
    let done = calls.finished("s");
    assert_eq!((done.status, done.attempt), (TaskStatus::COMPLETED, 2), "{done:?}");
}

#[test]
fn calls_that_waited_in_a_stopped_process_run_only_elsewhere() {
    let calls = Calls::start(1);
    let mut first = calls.server("py-1", 4);
    calls.submit("s", "stubborn", r#"{"name": "s"}"#);
    calls.task("s", |task| task.status == TaskStatus::RUNNING);
    // These calls are assigned to the server and wait behind the running one.
    for id in ["w1", "w2", "w3"] {
        calls.submit(id, "note", &format!(r#"{{"name": "{id}"}}"#));
        calls.task(id, |task| {
            task.status == TaskStatus::ASSIGNED && task.assigned_node_id == "py-1"
        });
    }
    first.signal(Signal::STOP).expect("it runs");
    let _second = calls.server("py-2", 4);
    wait_for("the second attempt", || {
        (calls.notes().iter().filter(|note| *note == "s").count() == 2).then_some(())
    });
    fs::write(calls.cluster.dir.path().join("notes.go"), "").expect("writable");
    for id in ["s", "w1", "w2", "w3"] {
        assert_eq!(calls.finished(id).status, TaskStatus::COMPLETED, "{id}");
    }
    // The stubborn call may see that it may continue, but the server has dropped the calls behind
    // it.
    first.signal(Signal::CONT).expect("it runs");
    // If the call returns before the server notices, the process has no reason to end.
    let log = calls.cluster.dir.path().join("py-1.log");
    let is_refused = || fs::read_to_string(&log).is_ok_and(|text| text.contains("report refused"));
    wait_for("the end of the call", || {
        (first.exit_status().is_some() || is_refused()).then_some(())
    });
    if first.exit_status().is_none() {
        first.signal(Signal::TERM).expect("it runs");
    }
    wait_for("the end of the first", || first.exit_status());
    let waited: Vec<String> = calls.notes().into_iter().filter(|note| note != "s").collect();
    assert_eq!(waited.len(), 3, "{waited:?}");
}

#[test]
fn a_function_that_holds_the_interpreter_does_not_outlive_its_lease() {
    let calls = Calls::start(1);
    let mut server = calls.server("py", 1);
    calls.submit("g", "greedy", r#"{"name": "g"}"#);
    let status = wait_for("the end of the server", || server.exit_status());
    assert_eq!(status.code(), Some(1), "{status}");
}

#[test]
fn a_call_that_times_out_fails_after_its_process_has_ended() {
    let calls = Calls::start(1);
    let mut server = calls.server("py", 2);
    let mut request = SubmitTaskRequest::new();
    request.set_task_id("late".to_owned());
    request.set_task_type("stubborn".to_owned());
    request.set_task_data(br#"{"name": "late"}"#.to_vec());
    request.mut_spec().run_timeout_ms = 300;
    calls.cluster.client().submit_task(request).expect("it is accepted");
    let status = wait_for("the end of the server", || server.exit_status());
    assert_eq!(status.code(), Some(75), "{status}");
    let late = calls.task("late", |task| task.failure_reason.contains("run_timeout"));
    assert_eq!(late.attempt, 1, "{late:?}");
}
