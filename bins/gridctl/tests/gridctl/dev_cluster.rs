//! `gridctl dev` with the real binaries: up, status, kill, restart, down.

use std::process::{Command, Stdio};

use serde_json::Value;

use crate::harness::{Dev, GRIDCTL, wait_for};

impl Dev {
    /// Ids of all processes that carry the mark of this cluster and run, children of workers too.
    fn processes(&self) -> Vec<i32> {
        let mark = format!("GRIDCTL_DEV_DIR={}", self.path(".raftgrid-dev").display());
        let mut found = Vec::new();
        for entry in std::fs::read_dir("/proc").expect("Linux").flatten() {
            let Some(pid) = entry.file_name().to_str().and_then(|name| name.parse().ok()) else {
                continue;
            };
            let environment = std::fs::read(entry.path().join("environ")).unwrap_or_default();
            if environment.split(|byte| *byte == 0).any(|variable| variable == mark.as_bytes()) {
                found.push(pid);
            }
        }
        found
    }
}

#[test]
fn a_dev_cluster_survives_the_kill_of_its_leader_and_goes_down_without_a_trace() {
    let dev = Dev::new();
    let up = dev.json("dev up --replicas 3 --workers 1 --detach");
    assert_eq!(up["endpoints"].as_array().map(Vec::len), Some(3));
    assert!(dev.processes().len() >= 4);
    assert_eq!(dev.json("job ls"), Value::Array(Vec::new()), "endpoints come from dev.json");
    dev.show("dev up --detach");
    let notes_dashboard =
        |line: &str| String::from_utf8_lossy(&dev.run(line).stderr).contains("dashboard: ");
    assert!(notes_dashboard("dev status") && !notes_dashboard("dev status -o json"));

    let killed = dev.json("dev kill leader");
    let name = killed["killed"].as_str().expect("a name").to_owned();
    let pid = i32::try_from(killed["pid"].as_i64().expect("a process id")).expect("a process id");
    assert!(!dev.processes().contains(&pid));
    assert!(killed["leader"].is_string() && killed["leader"] != killed["killed"], "{killed}");
    let status = dev.json("dev status");
    let node = |name: &str| {
        status["nodes"].as_array().expect("nodes").iter().find(|node| node["name"] == name).cloned()
    };
    assert_eq!(node(&name).expect("listed")["state"], "down");
    assert_eq!(dev.run(&format!("dev kill {name}")).status.code(), Some(1));

    assert_eq!(dev.json(&format!("dev restart {name}"))["started"], Value::String(name));
    assert_eq!(dev.json("cluster status").as_array().map(Vec::len), Some(3));

    // `dev down` must also end the tasks of workers, even if the worker was killed.
    let sleep =
        "task run -d --max-retries 3 --type command --data {\"argv\":[\"sleep\",\"1000\"]} --id";
    dev.json(&format!("{sleep} first"));
    wait_for("the first task runs", || dev.json("task describe first")["status"] == "running");
    dev.json("dev kill worker-1");
    dev.show("dev kill worker-1");
    dev.json("dev restart worker-1");
    dev.json(&format!("{sleep} second"));
    wait_for("the second task runs", || dev.json("task describe second")["status"] == "running");
    assert!(dev.processes().len() >= 5, "three replicas, a worker, a task");
    dev.json("dev down");
    assert_eq!(dev.processes(), Vec::<i32>::new());
    dev.show("job ls --timeout 300ms");
    dev.check_transcript("dev_cluster");
}

#[test]
fn a_running_task_is_suspended_and_resumed_and_its_process_ends_in_between() {
    let dev = Dev::new();
    dev.json("dev up --replicas 1 --workers 1 --detach");
    let idle = dev.processes().len();
    let sleep = r#"--type command --data {"argv":["sleep","1000"]}"#;
    dev.json(&format!("task run -d --max-retries 3 {sleep} --id long"));
    wait_for("the task runs", || {
        dev.json("task describe long")["status"] == "running" && dev.processes().len() > idle
    });
    // The cluster may refuse commands right after its start.
    wait_for("the cluster to accept the suspension", || {
        dev.run("task suspend long").status.success()
    });
    wait_for("it is suspended", || dev.json("task describe long")["phase"] == "suspended");
    wait_for("its process has ended", || dev.processes().len() == idle);
    dev.show("task describe long");
    dev.show("task requeue long");
    dev.json("task priority long 70");
    dev.json("task resume long");
    wait_for("it runs again", || dev.json("task describe long")["status"] == "running");
    dev.json("task requeue long");
    wait_for("the third attempt", || dev.json("task describe long")["attempt"].as_u64() == Some(3));
    dev.json("task cancel long");
    wait_for("it is cancelled", || dev.json("task describe long")["phase"] == "cancelled");
    dev.show("task resume long");
    dev.check_transcript("suspended_task");
}

#[test]
fn an_interrupt_at_any_moment_of_the_start_leaves_no_process() {
    for after_ms in [20, 60, 120, 250, 400, 900] {
        let dev = Dev::new();
        // A test that runs in the background inherits an ignored SIGINT. A signal that arrives
        // before gridctl installs its handler would be lost.
        let mut command = Command::new("env");
        command.args(["--default-signal=INT", GRIDCTL]);
        command
            .args(["dev", "up", "--workers", "1"])
            .current_dir(dev.folder.path())
            .stdin(Stdio::null());
        let mut child =
            command.stdout(Stdio::null()).stderr(Stdio::null()).spawn().expect("it starts");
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
    let task = dev.json("task run -d --type matmul --data {\"n\":8,\"seed\":1} --id kept");
    assert_eq!(task["task"], "kept");
    dev.json("dev down");
    dev.show("dev up --replicas 3 --detach");
    dev.json("dev up --detach");
    assert_eq!(dev.json("task describe kept")["status"], "pending");
    dev.check_transcript("another_size");
}

#[test]
fn kill_and_down_succeed_if_the_state_cannot_be_written() {
    let dev = Dev::new();
    dev.json("dev up --replicas 1 --workers 1 --detach");
    // Writing dev.json now fails, as on a full disk.
    std::fs::create_dir(dev.path(".raftgrid-dev/dev.json.new")).expect("writable");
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
    dev.show("dev restart controld-1");
    assert!(dev.json("dev restart controld-2")["ready_ms"].is_u64());
    dev.check_transcript("no_majority");
}

/// Runs `cluster doctor`. Returns an object with each check under its name.
fn doctor(dev: &Dev, flags: &str) -> Value {
    let output = dev.run(&format!("cluster doctor --output json {flags}"));
    let checks: Vec<Value> = serde_json::from_slice(&output.stdout).expect("it prints JSON");
    let has_problem = checks.iter().any(|check| check["status"] == "problem");
    assert_eq!(output.status.code(), Some(i32::from(has_problem)), "{output:?}");
    let named = checks
        .into_iter()
        .map(|check| (check["check"].as_str().expect("a name").to_owned(), check));
    Value::Object(named.collect())
}

#[test]
fn the_doctor_finds_a_killed_replica_and_a_lost_majority() {
    let dev = Dev::new();
    let up = dev.json("dev up --replicas 3 --workers 1 --detach");
    // One endpoint is enough to find the other members. The doctor needs nothing from dev.json.
    let first =
        format!("--dir elsewhere --endpoints {}", up["endpoints"][0].as_str().expect("an address"));
    wait_for("all checks pass", || {
        // The disk of this machine may really be almost full, and its Python may lack raftgrid.
        let is_excused = |check: &Value| match check["status"].as_str() {
            Some("problem") => check["check"] == "disks",
            Some("warning") => check["check"] == "workers",
            _ => false,
        };
        let passes = |check: &Value| check["status"] == "ok" || is_excused(check);
        doctor(&dev, &first).as_object().expect("checks").values().all(passes)
    });

    dev.json("dev kill controld-3");
    wait_for("the doctor names the replica", || {
        let checks = doctor(&dev, &first);
        let finding = checks["replicas"]["finding"].as_str().expect("a text");
        checks["quorum"]["status"] == "ok" && finding.contains("replica 3 doesn't answer")
    });
    assert_eq!(dev.run("cluster doctor").status.code(), Some(1));

    dev.json("dev kill controld-2");
    assert_eq!(doctor(&dev, "--timeout 1s")["quorum"]["status"], "problem");
}

#[test]
fn the_debug_archive_has_no_secrets_and_is_made_while_replicas_are_down() {
    let dev = Dev::new();
    dev.json("dev up --replicas 3 --workers 1 --detach");
    let job = "name = \"planted\"\ntype = \"command\"\ncommand.argv = [\"sleep\", \"1000\", \
               \"0.31415926\"]\ntask.env.TOKEN = \"hunter2-environment\"\n";
    std::fs::write(dev.folder.path().join("job.toml"), job).expect("writable");
    // The cluster may refuse commands right after its start.
    wait_for("the cluster to accept the job", || dev.run("job submit job.toml").status.success());
    dev.json("kv put password hunter2-value");
    // The reason of this failure quotes the command.
    assert!(dev.run("task run --detach --id broken -- /hunter2-program").status.success());
    dev.json("task run -d --type own --data {\"token\":\"hunter2-data\"} --id waiting");
    wait_for("a reason", || {
        dev.json("task describe broken")["failure_reason"].to_string().contains("hunter2")
    });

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
    dev.show("cluster debug job.toml");
    dev.check_transcript("debug_archive");
}
