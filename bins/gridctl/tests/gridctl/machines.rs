//! `up`, `join` and `down`, with a folder and three ports for each machine. The campaign `machines`
//! has real networks, users and packages.

use std::net::TcpListener;
use std::path::PathBuf;

use raftgrid_local_cluster::ports;
use raftgrid_local_cluster::process::Process;
use rustix::process::Signal;
use serde_json::Value;

use crate::harness::{Dev, python, wait_for};

struct Machine {
    dev: Dev,
    name: &'static str,
    ports: Vec<u16>,
}

impl Machine {
    fn new(name: &'static str) -> Self {
        Self { dev: Dev::new(), name, ports: ports::choose(3).expect("three ports are free") }
    }

    /// Starts a cluster, and returns a line for workers. `ml-code/tests/test_lab_upkeep.py` uses
    /// the line of `up`.
    fn found(&self) -> String {
        self.dev.ok(&self.with_flags("up --preset local"));
        self.dev.ok("node invite --uses 9").trim().to_owned()
    }

    fn with_flags(&self, line: &str) -> String {
        let ports = Vec::from_iter(self.ports.iter().map(u16::to_string)).join(",");
        let command = line.trim().trim_start_matches("gridctl ");
        let python = python().display().to_string();
        format!(
            "{command} --address 127.0.0.1 --ports {ports} --name {} --python {python}",
            self.name
        )
    }

    fn join(&self, line: &str) -> Value {
        let joined = self.dev.json(&self.with_flags(line));
        assert_eq!(joined["ready"], true, "{joined}");
        joined
    }

    /// Runs a command that must fail with one line, and returns that.
    fn refusal(&self, line: &str) -> String {
        let output = self.dev.run(&self.with_flags(line));
        let error = String::from_utf8(output.stderr).expect("UTF-8");
        assert!(!output.status.success(), "{line}: {error}");
        let mut errors = error.lines().filter(|line| line.starts_with("gridctl: "));
        assert!(errors.next().is_some() && errors.next().is_none(), "{error}");
        error
    }

    #[track_caller]
    fn refuses_without_a_trace(&self, line: &str, words: &str) {
        let error = self.refusal(line);
        assert!(error.contains(words), "{error}");
        assert!(!self.home().exists() && !self.dev.path("raftgrid/access.json").exists());
    }

    fn home(&self) -> PathBuf {
        self.dev.path("data/raftgrid")
    }

    fn record(&self) -> Value {
        let text = std::fs::read(self.home().join("machine.json")).expect("it is set up");
        serde_json::from_slice(&text).expect("JSON")
    }

    fn crash(&self) {
        for name in ["worker_process", "process"] {
            let process: Option<Process> =
                serde_json::from_value(self.record()[name].take()).expect("a process or none");
            let Some(process) = process else { continue };
            assert!(process.signal(Signal::KILL));
            wait_for("the end of the process", || !process.alive());
        }
    }

    fn runs_on(&self, node: &str) -> bool {
        let line = format!("task run --max-retries 3 --require node={node} printenv RAFTGRID_NODE");
        self.dev.ok(&line).trim() == node
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        let _may_be_down = self.dev.run("down");
    }
}

#[test]
fn one_line_joins_a_worker_and_starting_twice_changes_nothing() {
    let [first, second] = ["first", "second"].map(Machine::new);
    let line = first.found();
    second.join(&line);
    assert!(first.runs_on("second") && first.runs_on("first"));
    assert!(first.dev.command("secret put KEY").env("KEY", "a").status().expect("runs").success());

    let state = || (first.record(), second.record(), first.dev.json("token ls"));
    let before = state();
    assert_eq!(first.dev.json("up")["changed"], false);
    assert_eq!(second.join(&line)["changed"], false);
    assert!(first.refusal("up --region eu").contains("set up already, with another --region"));
    assert_eq!(state(), before);

    first.dev.ok("kv put greeting hello");
    first.crash();
    assert_eq!(first.dev.json("up")["ready"], true);
    assert_eq!(first.dev.ok("kv get greeting"), "hello");
    first.dev.ok("token revoke --node second");
    second.join(&line);
    assert!(first.runs_on("second"));

    first.dev.ok("node cordon second");
    second.dev.ok("down");
    second.dev.ok("up");
    assert_eq!(first.dev.json("node describe second")["eligibility"], "cordoned");
}

#[test]
fn a_new_cluster_replaces_the_login_of_a_deleted_one() {
    let first = Machine::new("first");
    first.found();
    first.dev.ok("down");
    std::fs::remove_dir_all(first.home()).expect("it is there");
    first.found();
    assert!(first.runs_on("first"));
}

#[test]
fn a_bad_line_or_a_taken_port_gives_one_error_and_leaves_nothing() {
    let [first, other, new] = ["first", "other", "new"].map(Machine::new);
    let line = first.found();
    new.refuses_without_a_trace(&line[..line.len() - 20], "incomplete");
    new.refuses_without_a_trace(&first.dev.ok("node invite --ttl 1ms"), "has expired");
    let once = first.dev.ok("node invite");
    let spender = Machine::new("spender");
    spender.join(&once);
    new.refuses_without_a_trace(&once, "used up");
    let briefly = format!("{line} --timeout 2s");
    Machine::new("spender").refuses_without_a_trace(&briefly, "another worker has the name");

    let foreign = other.found();
    let address = |machine: &Machine| format!("127.0.0.1:{}", machine.ports[0]);
    let misdirected = foreign.replace(&address(&other), &address(&first));
    new.refuses_without_a_trace(&misdirected, "the line is for another cluster");
    for port in &first.ports[1..] {
        let mistyped = line.replace(&address(&first), &format!("127.0.0.1:{port}"));
        new.refuses_without_a_trace(&format!("{mistyped} --timeout 2s"), "no port for clients");
    }
    assert!(spender.refusal(&foreign).contains("this machine is in grid-"));
    other.dev.ok("down");
    let blocked = format!("open TCP port {}", other.ports[0]);
    new.refuses_without_a_trace(&format!("{foreign} --timeout 1s"), &blocked);

    let for_replica = first.dev.ok("member invite");
    let cluster = || (first.dev.json("token ls"), first.dev.json("member ls")[1].clone());
    let before = cluster();
    let _taken = TcpListener::bind(("127.0.0.1", new.ports[2])).expect("it is free");
    for command in ["up", &for_replica] {
        new.refuses_without_a_trace(command, &format!("port {} is taken", new.ports[2]));
    }
    assert_eq!(cluster(), before);
}

#[test]
fn lines_add_replicas_and_then_the_first_machine_may_go() {
    let [first, second, third, worker] = ["first", "second", "third", "worker"].map(Machine::new);
    let line = first.found();
    assert!(first.dev.command("secret put KEY").env("KEY", "a").status().expect("runs").success());
    second.join(&line);
    worker.join(&line);
    let of_first_line = first.dev.json("kv ls raftgrid/invitations/");
    let for_second = first.dev.ok("member invite");
    assert_eq!(second.join(&for_second)["replica"], 2);
    third.refuses_without_a_trace(&for_second, "used up");
    assert_eq!(third.join(&second.dev.ok("member invite"))["replica"], 3);
    assert_eq!(third.dev.json("kv ls raftgrid/invitations/"), of_first_line);

    let identity = worker.home().join("worker/identity.json");
    let knows_third = |text: String| text.contains(&format!(":{}", third.ports[0]));
    wait_for("the worker's new endpoints", || {
        std::fs::read_to_string(&identity).is_ok_and(knows_third)
    });
    first.dev.ok("status");
    first.crash();
    worker.crash();
    first.dev.ok("kv put without-first-replica yes");
    assert_eq!(worker.dev.json("up")["ready"], true);
    assert!(["second", "third", "worker"].iter().all(|node| second.runs_on(node)));
    third.dev.ok(&[
        "task",
        "run",
        "--max-retries",
        "3",
        "--secret",
        "KEY",
        "--require",
        "node=third",
        "--",
        "sh",
        "-c",
        "test $KEY = a",
    ]);

    assert_eq!(first.dev.json("up")["ready"], true);
    second.crash();
    assert!(third.runs_on("first"));
}

#[test]
fn a_folder_with_other_files_is_never_used() {
    let machine = Machine::new("first");
    machine.dev.write("thesis.tex", "years of work");
    assert!(machine.refusal("up --dir .").contains("has files that gridctl didn't make"));
    assert!(machine.dev.path("thesis.tex").exists());
}
