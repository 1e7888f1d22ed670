//! Real clients of etcd must get the same answers from etcd and from raftgrid.

use std::process::{Command, Stdio};

use crate::harness::{Child, Cluster, checkout, free_port, program, python, wait_for};

/// Starts etcd in the cluster's directory. Returns it with its endpoint.
fn start_etcd(cluster: &Cluster) -> (Child, String) {
    let client = free_port();
    let peer = free_port();
    let url = |port: u16| format!("http://127.0.0.1:{port}");
    let mut etcd = Command::new("etcd");
    etcd.arg("--data-dir").arg(cluster.dir.path().join("etcd"));
    etcd.args(["--listen-client-urls", &url(client), "--advertise-client-urls", &url(client)]);
    etcd.args(["--listen-peer-urls", &url(peer), "--initial-advertise-peer-urls", &url(peer)]);
    etcd.args(["--initial-cluster", &format!("default={}", url(peer))]);
    let process = cluster.spawn("etcd", &mut etcd);
    let endpoint = format!("127.0.0.1:{client}");
    wait_for("etcd", || {
        let health =
            Command::new("etcdctl").args(["endpoint", "health", "--endpoints", &endpoint]).output();
        health.expect("etcdctl is installed").status.success().then_some(())
    });
    (process, endpoint)
}

/// Runs `transcript` with the endpoint of each server, and compares the lines.
fn compare(lines_min: usize, transcript: impl Fn(&str) -> String) {
    let cluster = Cluster::start(1, &["--bootstrap"]);
    let (_etcd, endpoint) = start_etcd(&cluster);
    let wanted = transcript(&endpoint);
    let found = transcript(&cluster.replicas[0].client);
    assert!(wanted.lines().count() >= lines_min, "{wanted}");
    let differences: Vec<String> = (wanted.lines().zip(found.lines()).enumerate())
        .filter(|(_, (wanted, found))| wanted != found)
        .map(|(at, (wanted, found))| {
            format!("line {}\n  etcd:     {wanted}\n  raftgrid: {found}", at + 1)
        })
        .collect();
    assert!(differences.is_empty(), "{}", differences.join("\n"));
    assert_eq!(found.lines().count(), wanted.lines().count(), "{found}");
}

fn output(command: &mut Command) -> String {
    let output = command.stdin(Stdio::null()).output().expect("the script starts");
    let text = String::from_utf8(output.stdout).expect("text");
    assert!(output.status.success(), "{text}\n{}", String::from_utf8_lossy(&output.stderr));
    text
}

#[test]
#[ignore = "needs etcd, which `make test` installs"]
fn etcdctl_prints_the_same_for_etcd_and_for_raftgrid() {
    let script = checkout().join("bins/controld/tests/scripts/etcdctl.sh");
    compare(230, |endpoint| {
        output(Command::new("sh").arg(&script).env("ETCDCTL_ENDPOINTS", endpoint))
    });
}

#[test]
#[ignore = "needs etcd and the Python packages of `make test`"]
fn a_python_client_gets_the_same_from_etcd_and_from_raftgrid() {
    let script = checkout().join("bins/controld/tests/scripts/etcd_python.py");
    compare(250, |endpoint| output(Command::new(python()).arg(&script).arg(endpoint)));
}

#[test]
#[ignore = "needs etcd and its Rust client, which `make ci` builds"]
fn a_rust_client_gets_the_same_from_etcd_and_from_raftgrid() {
    compare(100, |endpoint| output(Command::new(program("etcd-transcript")).arg(endpoint)));
}
