//! The two sides of most benchmarks: a cluster of three replicas of raftgrid, and one of three
//! members of etcd, both on loopback.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::thread;
use std::time::Instant;

use raftgrid_local_cluster::launch::{self, ClusterSpec};
use raftgrid_local_cluster::limits::{KILL_TIMEOUT, PROBE_PAUSE, READY_TIMEOUT};
use raftgrid_local_cluster::process::{self, Process};
use raftgrid_local_cluster::spec::ReplicaSpec;
use raftgrid_local_cluster::state::Node;
use raftgrid_proto::etcd::StatusRequest;
use raftgrid_rpc::grpcio::Environment;
use raftgrid_rpc::methods::ETCD_STATUS;
use raftgrid_terminal::failure::{Failure, Result};
use raftgrid_terminal::interrupt::Interrupt;
use rustix::process::Signal;

use crate::limits::CALL_TIMEOUT;
use crate::probe::Probe;
use crate::setup::program;

/// A running cluster. Its processes are killed when it is dropped.
pub(crate) struct Side {
    pub(crate) version: String,
    directory: PathBuf,
    nodes: Vec<Node>,
    /// Client address of the leader.
    pub(crate) leader: String,
}

/// strace before each server counts its fsyncs. It slows the server down, so it is used in a
/// separate run.
const STRACE: [&str; 6] = ["-f", "--seccomp-bpf", "-qq", "-e", "trace=fsync,fdatasync", "-o"];

/// A timing preset of raftgrid. etcd gets the same election timeout.
#[derive(Clone, Copy)]
pub(crate) struct Timing {
    preset: &'static str,
    pub(crate) election_timeout_ms: u64,
}

impl Timing {
    /// The default of both sides.
    pub(crate) const DEFAULT: Self = Self { preset: "lan", election_timeout_ms: 1_000 };
    pub(crate) const LOCAL: Self = Self { preset: "local", election_timeout_ms: 200 };

    fn configure_controld(self, arguments: &mut Vec<String>) {
        let flag = arguments.iter().position(|word| word == "--preset");
        arguments[flag.expect("a local cluster names its preset") + 1] = self.preset.to_owned();
        // The sides must stay equal if the preset changes.
        arguments.push(format!("--raft-election-timeout={}ms", self.election_timeout_ms));
    }

    fn configure_etcd(self, arguments: &mut Vec<String>) {
        arguments.push(format!("--election-timeout={}", self.election_timeout_ms));
        // etcd's defaults have the same ratio.
        arguments.push(format!("--heartbeat-interval={}", self.election_timeout_ms / 10));
    }
}

impl Side {
    /// Starts three replicas of raftgrid, below strace if `traced`.
    pub(crate) fn raftgrid(
        directory: &Path,
        timing: Timing,
        traced: bool,
        interrupt: &Interrupt,
    ) -> Result<Self> {
        let plan = ClusterSpec { replicas: 3, workers: 0, slots: 1, python: PathBuf::new() };
        let mut nodes = launch::lay_out(directory, &plan)?.nodes;
        for node in &mut nodes {
            timing.configure_controld(&mut node.arguments);
            // etcd doesn't ask the kernel who calls, either.
            node.arguments.extend(["--anonymous", "admin"].map(str::to_owned));
        }
        let mut side = Self::start(directory, nodes, traced)?;
        let begin = Instant::now();
        launch::wait_replicas(&side.nodes.iter().collect::<Vec<_>>(), begin, interrupt)?;
        let client = launch::probe(side.nodes.iter().filter_map(Node::client_address))?;
        while side.leader.is_empty() {
            interrupt.check()?;
            if begin.elapsed() > CALL_TIMEOUT {
                return Err(Failure::new(
                    "the replicas elected no leader",
                    "the same command again",
                ));
            }
            for address in side.addresses() {
                // A replica may not answer during its first election; the loop asks again.
                let Ok(state) = client.cluster_state(&address) else { continue };
                if state.get_role() == "leader" {
                    side.version = format!("controld {}", state.get_version());
                    side.leader = address;
                }
            }
        }
        Ok(side)
    }

    /// Starts three members of etcd; `program` is its server.
    fn etcd(
        directory: &Path,
        program: &Path,
        env: &Arc<Environment>,
        timing: Timing,
        traced: bool,
    ) -> Result<Self> {
        let version = Command::new(program).arg("--version").output();
        let version = version.map_err(|error| {
            Failure::new(format!("{}: {error}", program.display()), "--etcd FILE")
        })?;
        let version =
            String::from_utf8_lossy(&version.stdout).lines().next().unwrap_or_default().to_owned();
        let members = ReplicaSpec::many(directory, 3)?;
        let nodes = members.iter().map(|member| {
            let mut arguments = member.etcd_arguments(&members);
            timing.configure_etcd(&mut arguments);
            Node::replica(member, program, arguments)
        });
        let mut side = Self::start(directory, nodes.collect(), traced)?;
        side.version = version;
        let leader = side.settled(env)?;
        side.leader.clone_from(&side.addresses()[leader]);
        Ok(side)
    }

    fn start(directory: &Path, nodes: Vec<Node>, traced: bool) -> Result<Self> {
        fs::create_dir_all(directory).map_err(|error| {
            Failure::new(format!("{}: {error}", directory.display()), "another --dir")
        })?;
        let directory = directory.to_owned();
        let mut side = Self { version: String::new(), directory, nodes, leader: String::new() };
        for node in &mut side.nodes {
            if traced {
                trace(&side.directory, node);
            }
            launch::start(&side.directory, node)?;
        }
        Ok(side)
    }

    /// Client addresses of all servers.
    pub(crate) fn addresses(&self) -> Vec<String> {
        self.nodes.iter().filter_map(|node| node.client_address().map(str::to_owned)).collect()
    }

    /// The server that leads, if every running one agrees on it.
    fn leader_now(&self, env: &Arc<Environment>) -> Option<usize> {
        let running: Vec<usize> =
            (0..self.nodes.len()).filter(|at| self.nodes[*at].alive()).collect();
        let views: Vec<(u64, u64)> =
            running.iter().map(|at| self.view_of(*at, env)).collect::<Option<_>>()?;
        let (at, (own, _)) =
            running.iter().zip(&views).find(|(_, (own, leader))| own == leader && *own != 0)?;
        views.iter().all(|(_, leader)| leader == own).then_some(*at)
    }

    /// Asks one server for its id and that of the leader.
    fn view_of(&self, at: usize, env: &Arc<Environment>) -> Option<(u64, u64)> {
        let address = self.nodes[at].client_address()?;
        let status = Probe::new(env, address)
            .call(&ETCD_STATUS, &StatusRequest::new(), CALL_TIMEOUT)
            .ok()?;
        Some((status.get_header().member_id, status.leader))
    }

    /// Waits until all running servers agree on a leader.
    pub(crate) fn settled(&self, env: &Arc<Environment>) -> Result<usize> {
        let begin = Instant::now();
        loop {
            if let Some(leader) = self.leader_now(env) {
                return Ok(leader);
            }
            if begin.elapsed() > READY_TIMEOUT {
                let log = self.nodes[0].log.display();
                return Err(Failure::new(
                    format!("{} has no leader", self.version),
                    format!("less {log}"),
                ));
            }
            thread::sleep(PROBE_PAUSE * 5);
        }
    }

    /// Sends SIGKILL and waits until the process has ended.
    pub(crate) fn kill(&mut self, at: usize) {
        if let Some(process) = self.nodes[at].process.take() {
            process.signal(Signal::KILL);
            process.wait_gone(KILL_TIMEOUT);
        }
    }

    pub(crate) fn restart(&mut self, at: usize) -> Result<()> {
        launch::start(&self.directory, &mut self.nodes[at])
    }

    /// Client addresses of all but one.
    pub(crate) fn others(&self, than: usize) -> Vec<String> {
        self.addresses()
            .into_iter()
            .enumerate()
            .filter(|(at, _)| *at != than)
            .map(|(_, address)| address)
            .collect()
    }

    fn processes(&self) -> Vec<Process> {
        process::family(&self.directory, &[])
    }

    /// Seconds of CPU, user and system, of all servers.
    pub(crate) fn cpu_seconds(&self) -> f64 {
        self.processes().iter().map(|process| process.cpu_seconds()).sum()
    }

    /// Resident memory of all servers.
    pub(crate) fn memory_bytes(&self) -> u64 {
        self.processes().iter().map(|process| process.memory_bytes()).sum()
    }

    /// Fsyncs of all servers, if they are traced.
    pub(crate) fn fsyncs(&self) -> u64 {
        let count = |node: &Node| {
            let trace = self.directory.join(format!("{}.strace", node.name));
            let text = fs::read_to_string(trace).unwrap_or_default();
            text.lines().filter(|line| line.contains("sync(")).count() as u64
        };
        self.nodes.iter().map(count).sum()
    }
}

/// Finds the server of etcd that `--etcd` names.
pub(crate) fn etcd_program(word: &str) -> Result<Option<PathBuf>> {
    program(word, "apt install etcd-server, --etcd FILE, or --etcd none")
}

/// Starts a cluster of raftgrid, and one of etcd if there is a program for it.
pub(crate) fn sides(
    folder: &Path,
    etcd: Option<&Path>,
    timing: Timing,
    traced: bool,
    interrupt: &Interrupt,
) -> Result<Vec<Side>> {
    let env = raftgrid_rpc::environment("bench-probe");
    let name =
        |what: &str| folder.join(format!("{what}-{}", if traced { "traced" } else { "plain" }));
    let mut sides = vec![Side::raftgrid(&name("raftgrid"), timing, traced, interrupt)?];
    if let Some(program) = etcd {
        sides.push(Side::etcd(&name("etcd"), program, &env, timing, traced)?);
    }
    Ok(sides)
}

/// Makes a server that is not started yet run below strace.
fn trace(directory: &Path, node: &mut Node) {
    let trace = directory.join(format!("{}.strace", node.name)).display().to_string();
    let server =
        std::mem::replace(&mut node.program, PathBuf::from("strace")).display().to_string();
    let words = STRACE.iter().map(|word| (*word).to_owned()).chain([trace, server]);
    node.arguments = words.chain(std::mem::take(&mut node.arguments)).collect();
}

impl Drop for Side {
    fn drop(&mut self) {
        for process in self.processes() {
            process.signal(Signal::KILL);
            process.wait_gone(KILL_TIMEOUT);
        }
        process::reap_children();
    }
}
