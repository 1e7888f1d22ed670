//! `gridctl dev` with the real binaries: up, status, kill, restart, down.

#[path = "dev_cluster/access.rs"]
mod access;

use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};

use serde_json::Value;

/// A dev cluster. It is stopped and its directory is removed when the value is dropped.
struct Dev {
    folder: tempfile::TempDir,
}

impl Dev {
    fn new() -> Self {
        let controld = Path::new(env!("CARGO_BIN_EXE_gridctl")).with_file_name("controld");
        assert!(controld.is_file(), "controld is not built; run `cargo build --release --bins` first");
        Self { folder: tempfile::tempdir().expect("a temporary directory") }
    }

    fn directory(&self) -> PathBuf {
        self.folder.path().join(".raftgrid-dev")
    }

    fn command(&self, line: &str) -> Command {
        let mut command = Command::new(env!("CARGO_BIN_EXE_gridctl"));
        command
            .args(line.split(' '))
            .current_dir(self.folder.path())
            .env_remove("RAFTGRID_ENDPOINTS")
            .env_remove("RAFTGRID_ACCESS")
            .env("XDG_CONFIG_HOME", self.folder.path())
            .stdin(Stdio::null());
        command
    }

    fn run(&self, line: &str) -> Output {
        self.command(line).output().expect("it starts")
    }

    /// The JSON of a command that must succeed.
    fn json(&self, line: &str) -> Value {
        let output = self.run(&format!("{line} --output json"));
        assert!(output.status.success(), "{line}: {output:?}");
        serde_json::from_slice(&output.stdout).expect("it prints JSON")
    }

    fn fails(&self, line: &str) -> String {
        let output = self.run(line);
        assert_eq!(output.status.code(), Some(1), "{line}: {output:?}");
        String::from_utf8(output.stderr).expect("UTF-8")
    }

    /// Ids of all processes that carry the mark of this cluster and run, children of workers too.
    fn processes(&self) -> Vec<i32> {
        let mark = format!("GRIDCTL_DEV_DIR={}", self.directory().display());
        let mut found = Vec::new();
        for entry in std::fs::read_dir("/proc").expect("Linux").flatten() {
            let Some(pid) = entry.file_name().to_str().and_then(|name| name.parse().ok()) else { continue };
            let environment = std::fs::read(entry.path().join("environ")).unwrap_or_default();
            if environment.split(|byte| *byte == 0).any(|variable| variable == mark.as_bytes()) {
                found.push(pid);
            }
        }
        found
    }
}

impl Drop for Dev {
    fn drop(&mut self) {
        // It may be down already.
        let _status = self.run("dev down");
    }
}

/// Waits until `look` is true. The time limit only ends a hang.
fn wait_for(what: &str, mut look: impl FnMut() -> bool) {
    let begin = std::time::Instant::now();
    while !look() {
        assert!(begin.elapsed() < std::time::Duration::from_secs(60), "timeout: {what}");
        std::thread::sleep(std::time::Duration::from_millis(20));
    }
}

#[test]
fn a_dev_cluster_survives_the_kill_of_its_leader_and_goes_down_without_a_trace() {
    let dev = Dev::new();
    let up = dev.json("dev up --replicas 3 --workers 1 --detach");
    assert_eq!(up["endpoints"].as_array().map(Vec::len), Some(3));
    assert!(dev.processes().len() >= 4);
    assert_eq!(dev.json("job list"), Value::Array(Vec::new()), "endpoints come from dev.json");
    let line = dev.fails("dev up --detach");
    assert!(line.contains("is up already") && line.contains("gridctl dev down"), "{line}");
    let notes_dashboard = |line: &str| String::from_utf8_lossy(&dev.run(line).stderr).contains("dashboard: ");
    assert!(notes_dashboard("dev status") && !notes_dashboard("dev status -o json"));

    let killed = dev.json("dev kill leader");
    let name = killed["killed"].as_str().expect("a name").to_owned();
    let pid = i32::try_from(killed["pid"].as_i64().expect("a process id")).expect("a process id");
    assert!(!dev.processes().contains(&pid));
    assert!(killed["leader"].is_string() && killed["leader"] != killed["killed"], "{killed}");
    let status = dev.json("dev status");
    let node =
        |name: &str| status["nodes"].as_array().expect("nodes").iter().find(|node| node["name"] == name).cloned();
    assert_eq!(node(&name).expect("listed")["state"], "down");
    assert!(dev.fails(&format!("dev kill {name}")).contains("does not run"));

    assert_eq!(dev.json(&format!("dev restart {name}"))["started"], Value::String(name));
    assert_eq!(dev.json("cluster status").as_array().map(Vec::len), Some(3));

    // `dev down` must also end the tasks of workers, even if the worker was killed.
    let sleep = "task submit --type command --data {\"argv\":[\"sleep\",\"1000\"]} --id";
    dev.json(&format!("{sleep} first"));
    wait_for("the first task runs", || dev.json("task get first")["status"] == "running");
    dev.json("dev kill worker-1");
    dev.json("dev restart worker-1");
    dev.json(&format!("{sleep} second"));
    wait_for("the second task runs", || dev.json("task get second")["status"] == "running");
    assert!(dev.processes().len() >= 5, "three replicas, a worker, a task");
    dev.json("dev down");
    assert_eq!(dev.processes(), Vec::<i32>::new());
    let line = dev.fails("job list --timeout 300ms");
    assert!(line.contains("no replica at"), "{line}");
}

#[test]
fn a_running_task_is_suspended_and_resumed_and_its_process_ends_in_between() {
    let dev = Dev::new();
    dev.json("dev up --replicas 1 --workers 1 --detach");
    let idle = dev.processes().len();
    dev.json("task submit --type command --data {\"argv\":[\"sleep\",\"1000\"]} --id long");
    wait_for("the task runs", || dev.json("task get long")["status"] == "running" && dev.processes().len() > idle);
    // The cluster may refuse commands right after its start.
    wait_for("the cluster to accept the suspension", || dev.run("task suspend long").status.success());
    wait_for("it is suspended", || dev.json("task get long")["phase"] == "suspended");
    wait_for("its process has ended", || dev.processes().len() == idle);
    assert!(dev.run("task describe long").stdout.windows(9).any(|word| word == b"suspended"));
    assert!(dev.fails("task requeue long").contains("suspended"), "a suspended task is resumed");
    dev.json("task priority long 70");
    dev.json("task resume long");
    wait_for("it runs again", || dev.json("task get long")["status"] == "running");
    dev.json("task requeue long");
    wait_for("the third attempt", || dev.json("task get long")["attempt"].as_u64() == Some(3));
    dev.json("task cancel long");
    wait_for("it is cancelled", || dev.json("task get long")["phase"] == "cancelled");
    assert!(dev.fails("task resume long").contains("already"));
}

#[test]
fn an_interrupt_at_any_moment_of_the_start_leaves_no_process() {
    for after_ms in [20, 60, 120, 250, 400, 900] {
        let dev = Dev::new();
        // A test that runs in the background inherits an ignored SIGINT. A signal that arrives
        // before gridctl installs its handler would be lost.
        let mut command = Command::new("env");
        command.args(["--default-signal=INT", env!("CARGO_BIN_EXE_gridctl")]);
        command.args(["dev", "up", "--workers", "1"]).current_dir(dev.folder.path()).stdin(Stdio::null());
        let mut child = command.stdout(Stdio::null()).stderr(Stdio::null()).spawn().expect("it starts");
        std::thread::sleep(std::time::Duration::from_millis(after_ms));
        let pid = rustix::process::Pid::from_child(&child);
        rustix::process::kill_process(pid, rustix::process::Signal::INT).expect("it runs");
        let status = child.wait().expect("it ends");
        // If the signal arrives before the handler is installed, it ends the process itself.
        assert!(matches!(status.code(), Some(130) | None), "{after_ms} ms: {status:?}");
        assert_eq!(dev.processes(), Vec::<i32>::new(), "after {after_ms} ms");
    }
}

#[test]
fn data_outlives_down_and_another_size_is_refused() {
    let dev = Dev::new();
    dev.json("dev up --replicas 1 --workers 0 --detach");
    let task = dev.json("task submit --type matmul --data {\"n\":8,\"seed\":1} --id kept");
    assert_eq!(task["task"], "kept");
    dev.json("dev down");
    let line = dev.fails("dev up --replicas 3 --detach");
    assert!(line.contains("holds a cluster of 1 replicas"), "{line}");
    dev.json("dev up --detach");
    assert_eq!(dev.json("task get kept")["status"], "pending");
}

#[test]
fn kill_and_down_succeed_if_the_state_cannot_be_written() {
    let dev = Dev::new();
    dev.json("dev up --replicas 1 --workers 1 --detach");
    // Writing dev.json now fails, as on a full disk.
    std::fs::create_dir(dev.directory().join("dev.json.new")).expect("writable");
    assert_eq!(dev.json("dev kill worker-1")["killed"], "worker-1");
    assert_eq!(dev.json("dev status")["nodes"][1]["state"], "down");
    dev.json("dev down");
    assert_eq!(dev.processes(), Vec::<i32>::new());
}

#[test]
fn a_replica_without_a_majority_is_not_called_ready() {
    let dev = Dev::new();
    dev.json("dev up --replicas 3 --workers 0 --detach");
    dev.json("dev down");
    let alone = dev.run("dev restart controld-1");
    assert_eq!(String::from_utf8_lossy(&alone.stdout), "started controld-1, but it is not ready\n", "{alone:?}");
    assert!(String::from_utf8_lossy(&alone.stderr).contains("no majority"), "{alone:?}");
    assert!(dev.json("dev restart controld-2")["ready_ms"].is_u64());
}

/// Runs `cluster doctor`. Returns an object with each check under its name.
fn doctor(dev: &Dev, flags: &str) -> Value {
    let output = dev.run(&format!("cluster doctor --output json {flags}"));
    let checks: Vec<Value> = serde_json::from_slice(&output.stdout).expect("it prints JSON");
    let has_problem = checks.iter().any(|check| check["status"] == "problem");
    assert_eq!(output.status.code(), Some(i32::from(has_problem)), "{output:?}");
    let named = checks.into_iter().map(|check| (check["check"].as_str().expect("a name").to_owned(), check));
    Value::Object(named.collect())
}

#[test]
fn the_doctor_finds_a_killed_replica_and_a_lost_majority() {
    let dev = Dev::new();
    let up = dev.json("dev up --replicas 3 --workers 1 --detach");
    // One endpoint is enough to find the other members. The doctor needs nothing from dev.json.
    let first = format!("--dir elsewhere --endpoints {}", up["endpoints"][0].as_str().expect("an address"));
    wait_for("all checks pass", || {
        // The disk of this machine may really be almost full.
        let passes =
            |check: &Value| check["status"] == "ok" || (check["check"] == "disks" && check["status"] == "problem");
        doctor(&dev, &first).as_object().expect("checks").values().all(passes)
    });

    dev.json("dev kill controld-3");
    wait_for("the doctor names the replica", || {
        let checks = doctor(&dev, &first);
        let finding = checks["replicas"]["finding"].as_str().expect("a text");
        checks["quorum"]["status"] == "ok" && finding.contains("replica 3 doesn't answer")
    });
    assert!(dev.fails("cluster doctor").contains("replicas"));

    dev.json("dev kill controld-2");
    assert_eq!(doctor(&dev, "--timeout 1s")["quorum"]["status"], "problem");
}

#[test]
fn the_debug_archive_has_no_secrets_and_is_made_while_replicas_are_down() {
    let dev = Dev::new();
    dev.json("dev up --replicas 3 --workers 1 --detach");
    let job = "name = \"planted\"\ntype = \"command\"\ncommand.argv = [\"sleep\", \"1000\", \"0.31415926\"]\n\
               task.env.TOKEN = \"hunter2-environment\"\n";
    std::fs::write(dev.folder.path().join("job.toml"), job).expect("writable");
    // The cluster may refuse commands right after its start.
    wait_for("the cluster to accept the job", || dev.run("job submit job.toml").status.success());
    dev.json("kv put password hunter2-value");
    // The reason of this failure quotes the command.
    assert!(dev.run("task run --detach --id broken -- /hunter2-program").status.success());
    dev.json("task submit --type own --data {\"token\":\"hunter2-data\"} --id waiting");
    wait_for("a reason", || dev.json("task get broken")["failure_reason"].to_string().contains("hunter2"));

    dev.json("user add anna --role operator --out anna.json");
    dev.json("login anna.json");

    // A tar file has its files as plain text.
    let archive = |name: &str| {
        dev.json(&format!("cluster debug {name} --timeout 2s"));
        let path = dev.folder.path().join(name);
        let text = String::from_utf8_lossy(&std::fs::read(&path).expect("it exists")).into_owned();
        std::fs::remove_file(path).expect("writable");
        assert!(!text.contains("hunter2") && !text.contains("0.31415926"), "{text}");
        assert!(["rgu_", "rgh_", "rgn_"].iter().all(|prefix| !text.contains(prefix)), "{text}");
        text
    };
    let is_complete = |text: String| {
        ["\"planted\"", "\"broken\"", "\"waiting\"", "\"worker-1\"", "raftgrid_term"]
            .iter()
            .all(|it| text.contains(*it))
    };
    wait_for("an archive with everything", || is_complete(archive("all.tar")));

    // Only the leader is sure to have applied everything.
    let leader = dev.json("cluster leader")["node_id"].as_u64().expect("an id");
    for id in (1..=3).filter(|id| *id != leader) {
        dev.json(&format!("dev kill {id}"));
    }
    wait_for("an archive from one replica", || is_complete(archive("one.tar")));

    dev.json("dev down");
    assert!(archive("none.tar").contains("jobs.json (no replica answers)"));
    assert!(dev.fails("cluster debug job.toml").contains("exists"));
}
