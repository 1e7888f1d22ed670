//! Runs the replicas of a cluster as processes: starts, signals and kills them, and reads their
//! state.

use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus};
use std::time::{Duration, Instant};

use anyhow::{bail, Context, Result};
use parking_lot::Mutex;
use raftgrid_base::hex;
use raftgrid_client::{Client, ClientConfig};
use raftgrid_proto::v1::{StateRequest, StateResponse};
use raftgrid_rpc::methods::CLUSTER_STATE;
use rustix::process::Signal;

use crate::limits::{CHECK_PAUSE, LOG_LINES_SHOWN, WAIT_TIMEOUT, STATE_TIMEOUT};
use crate::process::Process;

/// The addresses, directories and flags of one replica.
#[derive(Clone, Debug)]
pub struct Instance {
    /// The replica's id, from 1.
    pub node: u64,
    /// Address of the client API.
    pub client: String,
    /// Address on which it listens for peers.
    pub raft: String,
    /// Address that peers use: `raft`, or a proxy in front of it.
    pub raft_public: String,
    pub data_dir: PathBuf,
    /// File that receives its output.
    pub log: PathBuf,
    /// Prefix of the command line, for example `ip netns exec …` or `strace …`.
    pub wrap: Vec<String>,
    /// Additional flags.
    pub flags: Vec<String>,
    /// It isn't a bootstrap member. It starts with an empty directory and joins the cluster later.
    pub joins: bool,
}

/// The program that a replica runs.
#[derive(Clone, Debug)]
pub struct Program {
    pub file: PathBuf,
    /// Flags that follow those of the instance.
    pub flags: Vec<String>,
}

/// A cluster of processes. The threads of a run share it.
pub struct Cluster {
    /// The replicas run etcd instead of controld.
    etcd: bool,
    instances: Vec<Instance>,
    programs: Vec<Mutex<Program>>,
    processes: Vec<Mutex<Option<Process>>>,
    state_client: Client,
}

/// Returns free loopback ports that no other cluster gets.
pub fn free_ports(count: usize) -> Result<Vec<u16>> {
    raftgrid_local_cluster::ports::choose(count).map_err(|failure| anyhow::anyhow!("{failure}"))
}

/// Returns the path of a built program. It is next to this program or one directory above, since
/// tests are in `deps/`.
pub fn program(name: &str) -> Result<PathBuf> {
    let own = std::env::current_exe().context("failed to get this program's path")?;
    let folder = own.ancestors().skip(1).find(|folder| folder.join(name).is_file());
    folder.map(|folder| folder.join(name)).with_context(|| format!("{name} is not built; run `make build next` first"))
}

impl Cluster {
    /// Creates a cluster without starting its processes.
    pub fn new(controld: &Path, instances: Vec<Instance>) -> Result<Self> {
        let endpoints: Vec<String> = instances.iter().map(|instance| instance.client.clone()).collect();
        let state_client = Client::new(ClientConfig::new(endpoints)).context("failed to make a client")?;
        let processes = instances.iter().map(|_| Mutex::new(None)).collect();
        let program = Program { file: controld.to_owned(), flags: Vec::new() };
        let programs = instances.iter().map(|_| Mutex::new(program.clone())).collect();
        Ok(Self { etcd: false, instances, programs, processes, state_client })
    }

    /// Creates a cluster of etcd members without starting them.
    pub fn new_etcd(program: &Path, instances: Vec<Instance>) -> Result<Self> {
        Ok(Self { etcd: true, ..Self::new(program, instances)? })
    }

    /// Returns instances on loopback addresses, with their files in `dir`. Peers reach each other
    /// directly, unless the caller adds proxies.
    pub fn loopback(dir: &Path, replicas: usize) -> Result<Vec<Instance>> {
        let ports = free_ports(replicas * 2)?;
        Ok((0..replicas)
            .map(|at| {
                let raft = format!("127.0.0.1:{}", ports[at * 2]);
                Instance {
                    node: at as u64 + 1,
                    client: format!("127.0.0.1:{}", ports[at * 2 + 1]),
                    raft_public: raft.clone(),
                    raft,
                    data_dir: dir.join(format!("replica-{}", at + 1)),
                    log: dir.join(format!("replica-{}.log", at + 1)),
                    wrap: Vec::new(),
                    flags: Vec::new(),
                    joins: false,
                }
            })
            .collect())
    }

    pub fn instances(&self) -> &[Instance] {
        &self.instances
    }

    /// Returns the number of replicas, including those that don't run.
    pub fn len(&self) -> usize {
        self.instances.len()
    }

    pub fn is_empty(&self) -> bool {
        self.instances.is_empty()
    }

    /// Returns the command line of a replica.
    pub fn command(&self, at: usize) -> Command {
        let program = self.programs[at].lock().clone();
        if self.etcd {
            return crate::etcd::command(&program.file, &self.instances, at);
        }
        let instance = &self.instances[at];
        let bootstrap_members = self.instances.iter().filter(|it| !it.joins);
        let peers: Vec<String> =
            bootstrap_members.map(|it| format!("{}={}/{}", it.node, it.raft_public, it.client)).collect();
        let mut words = instance.wrap.clone();
        words.push(program.file.display().to_string());
        let mut command = Command::new(&words[0]);
        command
            .args(&words[1..])
            .args(["--node-id", &instance.node.to_string(), "--cluster-name", "chaos", "--preset", "local"])
            .args(["--client-addr", &instance.client, "--raft-addr", &instance.raft, "--peers", &peers.join(",")])
            .arg("--data-dir")
            .arg(&instance.data_dir)
            .args(instance.joins.then_some("--join"))
            .args(&instance.flags)
            .args(&program.flags);
        command
    }

    /// Sets the program that the replica runs from its next start on.
    pub fn set_program(&self, at: usize, program: Program) {
        *self.programs[at].lock() = program;
    }

    /// Starts a replica that doesn't run.
    pub fn start(&self, at: usize) -> Result<()> {
        self.start_command(at, &mut self.command(at))
    }

    /// Starts a replica with `command`, which the caller derived from `Self::command`.
    pub fn start_command(&self, at: usize, command: &mut Command) -> Result<()> {
        let process = Process::start(command, &self.instances[at].log)?;
        *self.processes[at].lock() = Some(process);
        Ok(())
    }

    /// Starts a replica without the prefix in `Instance::wrap`.
    pub fn start_plain(&self, at: usize) -> Result<()> {
        let mut command = self.command(at);
        if !self.instances[at].wrap.is_empty() {
            let whole: Vec<std::ffi::OsString> = command.get_args().map(std::ffi::OsStr::to_owned).collect();
            command = Command::new(&self.programs[at].lock().file);
            // Skip the rest of the prefix and the name of the program.
            command.args(&whole[self.instances[at].wrap.len()..]);
        }
        let process = Process::start(&mut command, &self.instances[at].log)?;
        *self.processes[at].lock() = Some(process);
        Ok(())
    }

    /// Kills a replica with SIGKILL and waits for its end.
    pub fn kill(&self, at: usize) {
        if let Some(mut process) = self.processes[at].lock().take() {
            process.kill();
        }
    }

    /// Stops a replica with SIGTERM and waits for its end. The replica transfers the leadership
    /// first. Fails if the exit status isn't 0.
    pub fn terminate(&self, at: usize) -> Result<()> {
        self.signal(at, Signal::TERM)?;
        let ended = wait_for("a replica to end after SIGTERM", || self.exit_status(at))?;
        *self.processes[at].lock() = None;
        if !ended.success() {
            bail!("replica {} ended with {ended} after SIGTERM\n{}", self.instances[at].node, self.last_words());
        }
        Ok(())
    }

    /// Returns the exit status of a replica that has ended but wasn't killed by `kill`.
    pub fn exit_status(&self, at: usize) -> Option<ExitStatus> {
        self.processes[at].lock().as_mut().and_then(Process::exit_status)
    }

    /// Returns the client addresses of the replicas that should be running.
    pub fn endpoints(&self) -> Vec<String> {
        self.running().into_iter().map(|at| self.instances[at].client.clone()).collect()
    }

    /// Sends a signal to a replica, for example SIGSTOP or SIGCONT.
    pub fn signal(&self, at: usize, signal: Signal) -> Result<()> {
        self.processes[at].lock().as_ref().map_or(Ok(()), |process| process.signal(signal))
    }

    /// Returns the process ids and indices of the running replicas.
    pub fn pids(&self) -> Vec<(u32, usize)> {
        let pid = |at: usize| self.processes[at].lock().as_ref().map(|process| (process.id(), at));
        (0..self.len()).filter_map(pid).collect()
    }

    /// Returns the indices of the replicas that were started and not stopped since.
    pub fn running(&self) -> Vec<usize> {
        self.pids().into_iter().map(|(_, at)| at).collect()
    }

    /// Returns the id and exit status of each replica that ended by itself.
    pub fn died(&self) -> Vec<(u64, String)> {
        let died = |at: usize| {
            let status = self.processes[at].lock().as_mut().and_then(Process::exit_status)?;
            Some((self.instances[at].node, status.to_string()))
        };
        (0..self.len()).filter_map(died).collect()
    }

    /// Returns a replica's state, or `None` if it doesn't answer.
    pub fn state(&self, at: usize) -> Option<StateResponse> {
        if self.etcd {
            return crate::etcd::state(&self.instances[at]);
        }
        self.state_client.call_on(&self.instances[at].client, &CLUSTER_STATE, &StateRequest::new(), STATE_TIMEOUT).ok()
    }

    /// Returns the replica that claims to lead in the highest term.
    pub fn leader(&self) -> Option<usize> {
        let leaders = self.running().into_iter().filter_map(|at| Some((self.state(at)?, at)));
        leaders.filter(|(state, _)| state.role == "leader").max_by_key(|(state, _)| state.term).map(|(_, at)| at)
    }

    /// Waits until all running replicas agree on a leader. Returns its index.
    pub fn wait_for_leader(&self) -> Result<usize> {
        self.wait_for_leader_with(|| Ok(()))
    }

    /// Like `wait_for_leader`, but calls `supervise` before each check. Its error ends the wait.
    pub fn wait_for_leader_with(&self, mut supervise: impl FnMut() -> Result<()>) -> Result<usize> {
        wait_for("a leader that every running replica knows", || {
            if let Err(error) = supervise() {
                return Some(Err(error));
            }
            let leader = self.leader()?;
            let node = self.state(leader)?.leader_id;
            let agrees = |at: &usize| self.state(*at).is_some_and(|state| state.leader_id == node);
            self.running().iter().all(agrees).then_some(Ok(leader))
        })
        .with_context(|| format!("replicas that ended by themselves: {:?}", self.died()))?
    }

    /// Waits until all running replicas have applied the same index. Fails if their state digests
    /// differ there.
    pub fn equal_digests(&self) -> Result<u64> {
        let states = wait_for("all replicas to apply the same index", || {
            let states: Vec<StateResponse> = self.running().iter().map(|at| self.state(*at)).collect::<Option<_>>()?;
            states.windows(2).all(|pair| pair[0].applied_index == pair[1].applied_index).then_some(states)
        })?;
        if states.windows(2).any(|pair| pair[0].state_digest != pair[1].state_digest) {
            let digests: Vec<String> =
                states.iter().map(|it| format!("{}: {}", it.node_id, hex::encode(&it.state_digest))).collect();
            bail!("digests at index {} differ: {}", states[0].applied_index, digests.join(", "));
        }
        Ok(states[0].applied_index)
    }

    /// Returns the state of each replica in a few words, or its last log line if it doesn't answer.
    pub fn overview(&self) -> String {
        let describe = |at: usize| match self.state(at) {
            Some(it) => format!("{}: {}, term {}, applied {}", it.node_id, it.role, it.term, it.applied_index),
            None => format!(
                "{}: no answer after {:?}",
                self.instances[at].node,
                self.log(at).lines().last().unwrap_or_default()
            ),
        };
        self.running().into_iter().map(describe).collect::<Vec<_>>().join("; ")
    }

    /// Returns the output of all processes of a replica so far.
    pub fn log(&self, at: usize) -> String {
        std::fs::read_to_string(&self.instances[at].log).unwrap_or_default()
    }

    /// Returns the last lines of all logs.
    pub fn last_words(&self) -> String {
        let mut out = String::new();
        for instance in self.instances.iter().filter(|instance| instance.log.exists()) {
            out.push_str(&tail(&instance.log));
        }
        out
    }
}

/// Returns the last lines of a log, with the file's name.
pub fn tail(log: &Path) -> String {
    let text = std::fs::read_to_string(log).unwrap_or_default();
    let lines: Vec<&str> = text.lines().collect();
    let tail = &lines[lines.len().saturating_sub(LOG_LINES_SHOWN)..];
    format!("--- end of {}\n{}\n", log.display(), tail.join("\n"))
}

/// Calls `look` until it returns a value. Fails after `WAIT_TIMEOUT`. `what` describes the condition in
/// the error.
pub fn wait_for<T>(what: &str, mut look: impl FnMut() -> Option<T>) -> Result<T> {
    let start = Instant::now();
    loop {
        if let Some(found) = look() {
            return Ok(found);
        }
        if start.elapsed() > WAIT_TIMEOUT {
            bail!("timed out after {} s waiting for {what}", WAIT_TIMEOUT.as_secs());
        }
        std::thread::sleep(CHECK_PAUSE);
    }
}

pub fn pause_ms(ms: u64) {
    std::thread::sleep(Duration::from_millis(ms));
}
