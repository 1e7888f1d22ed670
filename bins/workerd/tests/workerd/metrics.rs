//! Metrics and health checks of a worker.

use std::collections::BTreeSet;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::process::{Child, Command};
use std::time::{Duration, Instant};

use raftgrid_worker::{TaskTable, Worker, WorkerDir};

use crate::harness::{WAIT_TIMEOUT, config, control_plane, silent, task};

fn wait_for<T>(what: &str, mut look: impl FnMut() -> Option<T>) -> T {
    let deadline = Instant::now() + WAIT_TIMEOUT;
    loop {
        if let Some(found) = look() {
            return found;
        }
        assert!(Instant::now() < deadline, "timed out waiting for {what}");
        std::thread::sleep(Duration::from_millis(10));
    }
}

#[test]
fn attempts_are_counted_by_their_outcome() {
    let control_plane = control_plane();
    let folder = tempfile::tempdir().expect("a folder");
    let dir = WorkerDir::take(folder.path(), &silent()).expect("free");
    let config = config(folder.path().to_owned());
    let worker = Worker::start(
        config,
        dir,
        "127.0.0.1:1".to_owned(),
        control_plane.clone(),
        TaskTable::new(),
        &silent(),
    )
    .expect("it starts");
    for (epoch, program) in [(1, "true"), (2, "true"), (3, "false")] {
        let data = serde_json::json!({ "argv": [program] }).to_string();
        control_plane.change(|script| script.tasks.push_back(task(epoch, "command", &data)));
        control_plane.report_of(epoch);
    }
    let text = worker.monitor().metrics(0);
    for line in [
        "raftgrid_worker_attempts_started_total 3\n",
        "raftgrid_worker_attempts_ended_total{outcome=\"completed\"} 2\n",
        "raftgrid_worker_attempts_ended_total{outcome=\"failed\"} 1\n",
        "raftgrid_worker_slots_count 4.0\n",
        "raftgrid_worker_ready_state 1.0\n",
    ] {
        assert!(text.contains(line), "{line} is not in\n{text}");
    }
}

struct KilledOnDrop(Child);

impl Drop for KilledOnDrop {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

fn get(address: &str, path: &str) -> String {
    let mut stream = TcpStream::connect(address).expect("it listens");
    stream
        .write_all(format!("GET {path} HTTP/1.1\r\nHost: worker\r\n\r\n").as_bytes())
        .expect("it reads");
    let mut answer = String::new();
    stream.read_to_string(&mut answer).expect("it answers");
    answer
}

fn worker_metrics(text: &str) -> BTreeSet<&str> {
    // The comments of OpenMetrics name a counter without its `_total`.
    let lines = text.lines().filter(|line| !line.starts_with('#'));
    let words = lines.flat_map(|line| line.split(|c: char| !(c.is_ascii_lowercase() || c == '_')));
    words.filter(|word| word.starts_with("raftgrid_worker_")).collect()
}

#[test]
fn workerd_without_replicas_is_healthy_but_not_ready_and_serves_the_documented_metrics() {
    let folder = tempfile::tempdir().expect("a folder");
    let log = folder.path().join("log");
    let mut command = Command::new(env!("CARGO_BIN_EXE_workerd"));
    command.args([
        "--endpoints",
        "127.0.0.1:1",
        "--http-addr",
        "127.0.0.1:0",
        "--log-format",
        "json",
    ]);
    command.arg("--log").arg(&log).arg("--dir").arg(folder.path().join("worker"));
    let _workerd = KilledOnDrop(command.spawn().expect("it starts"));
    let address = wait_for("the address in the log", || {
        std::fs::read_to_string(&log).ok()?.lines().find_map(|line| {
            let record: serde_json::Value = serde_json::from_str(line).ok()?;
            record["http_addr"].as_str().map(str::to_owned)
        })
    });
    let refusal = wait_for("the start of the worker", || {
        Some(get(&address, "/readyz")).filter(|answer| !answer.contains("is starting"))
    });
    assert!(refusal.starts_with("HTTP/1.1 503 ") && refusal.contains("--endpoints"), "{refusal}");
    assert!(get(&address, "/healthz").starts_with("HTTP/1.1 200 "));
    let served = get(&address, "/metrics");
    assert!(served.contains("raftgrid_process_resident_bytes "), "{served}");
    assert_eq!(
        worker_metrics(&served),
        worker_metrics(include_str!("../../../../docs/reference/metrics.md"))
    );
}
