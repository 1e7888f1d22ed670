//! torchrun's rendezvous on a real cluster: no change of its state is lost or applied twice, even
//! if leaders are killed.

use std::path::PathBuf;
use std::process::{Command, Stdio};

use crate::harness::{Child, Cluster, checkout, python, wait_for};

/// Entries that each node of the rendezvous adds.
const ENTRIES: usize = 60;

fn script(name: &str) -> PathBuf {
    checkout().join("ml-code/tests").join(name)
}

fn python_path() -> String {
    let folders = [checkout().join("ml-code/src"), checkout().join("ml-code/tests")];
    folders.map(|folder| folder.display().to_string()).join(":")
}

fn peer(cluster: &Cluster, name: &str) -> Child {
    let mut command = Command::new(python());
    command
        .arg(script("rendezvous_peer.py"))
        .args([&cluster.endpoints().join(","), "run", name, &ENTRIES.to_string()])
        .env("PYTHONPATH", python_path());
    cluster.spawn(name, &mut command)
}

#[test]
#[ignore = "needs the Python packages of `make test`"]
fn a_rendezvous_loses_no_change_when_two_leaders_are_killed() {
    let cluster = Cluster::start(3, &[]);
    wait_for("a leader", || (cluster.gridctl(&["kv", "put", "ready", "yes"]).0 == 0).then_some(()));
    let names = ["a", "b", "c"];
    let mut peers = names.map(|name| peer(&cluster, name));
    let entries = |cluster: &Cluster| {
        let (code, out, _) = cluster.gridctl(&["kv", "get", "torchrun/run/state"]);
        if code == 0 {
            serde_json::from_str::<Vec<String>>(&out).expect("a list")
        } else {
            Vec::new()
        }
    };
    for wanted in [15, 60] {
        wait_for("some entries", || (entries(&cluster).len() >= wanted).then_some(()));
        let leader = cluster.leader();
        cluster.kill(leader);
        cluster.leader();
        cluster.start_replica(leader);
    }
    for process in &mut peers {
        let status = wait_for("the end of a node", || process.exit_status());
        assert!(status.success(), "{status}");
    }
    let found = entries(&cluster);
    for name in names {
        let own: Vec<&String> =
            found.iter().filter(|entry| entry.starts_with(&format!("{name}-"))).collect();
        let wanted: Vec<String> = (0..ENTRIES).map(|number| format!("{name}-{number}")).collect();
        assert_eq!(own, wanted.iter().collect::<Vec<_>>(), "in order, none missing, none twice");
    }
    assert_eq!(found.len(), names.len() * ENTRIES);
}

#[test]
#[ignore = "needs PyTorch; the campaign `frameworks` runs it"]
fn campaign_torchrun_completes_although_the_leader_is_killed() {
    let torch = std::env::var("RAFTGRID_TORCH_PYTHON")
        .expect("RAFTGRID_TORCH_PYTHON names an interpreter with torch");
    let cluster = Cluster::start(3, &[]);
    wait_for("a leader", || (cluster.gridctl(&["kv", "put", "ready", "yes"]).0 == 0).then_some(()));
    let start = |cluster: &Cluster, name: &str| {
        let log = std::fs::File::create(cluster.dir.path().join(format!("{name}.log")))
            .expect("writable");
        Command::new(&torch)
            .args([
                "-m",
                "raftgrid.torchrun",
                "--nnodes=2",
                "--nproc-per-node=1",
                "--rdzv-backend=raftgrid",
            ])
            .arg(format!("--rdzv-endpoint={}", cluster.endpoints().join(",")))
            .args(["--rdzv-id=run", "--rdzv-conf=last_call_timeout=2", "--local-addr=127.0.0.1"])
            .arg(checkout().join("bins/controld/tests/scripts/all_reduce.py"))
            .env("PYTHONPATH", python_path())
            .stdin(Stdio::null())
            .stdout(log.try_clone().expect("a file"))
            .stderr(log)
            .spawn()
            .expect("the interpreter starts")
    };
    // The leader is killed while the first node waits for the second.
    let mut first = start(&cluster, "first");
    wait_for("the first node's state", || {
        (cluster.gridctl(&["kv", "get", "torchrun/run/state"]).0 == 0).then_some(())
    });
    let leader = cluster.leader();
    cluster.kill(leader);
    let mut second = start(&cluster, "second");
    for child in [&mut first, &mut second] {
        let status = wait_for("the end of torchrun", || child.try_wait().expect("a child process"));
        assert!(status.success(), "{status}");
    }
    let log_of = |name: &str| {
        std::fs::read_to_string(cluster.dir.path().join(format!("{name}.log"))).expect("there")
    };
    let all = [log_of("first"), log_of("second")].concat();
    assert!(all.contains("rank 0 of 2: 3.0") && all.contains("rank 1 of 2: 3.0"), "{all}");
}

/// Needs torch, like the test above.
#[test]
#[ignore = "needs PyTorch; the campaign `frameworks` runs it"]
fn campaign_a_torchrun_task_runs_its_processes_on_a_worker() {
    let torch = std::env::var("RAFTGRID_TORCH_PYTHON")
        .expect("RAFTGRID_TORCH_PYTHON names an interpreter with torch");
    let cluster = Cluster::start(1, &[]);
    let mut command = cluster.worker_command("w1");
    command.args(["--python", &torch, "--python-path"]).arg(checkout().join("ml-code/src"));
    let _worker = cluster.spawn("w1", &mut command);
    let script = checkout()
        .join("bins/controld/tests/scripts/all_reduce.py")
        .canonicalize()
        .expect("it is there");
    let data =
        serde_json::json!({"script": script, "nproc_per_node": 2, "local_addr": "127.0.0.1"})
            .to_string();
    let line =
        ["task", "run", "--type", "torchrun", "--id", "meets", "--data", &data, "--timeout", "60s"];
    let (code, out, errors) = cluster.gridctl(&line);
    let (_, log, _) = cluster.gridctl(&["task", "logs", "meets"]);
    assert_eq!(code, 0, "{out}{errors}{log}");
    assert!(log.contains("rank 0 of 2: 3.0") && log.contains("rank 1 of 2: 3.0"), "{log}");
}
