//! The replicas of a run: the programs that they run, and their state.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use parking_lot::Mutex;
use raftgrid_base::hex;
use raftgrid_client::{Client, ClientConfig};
use raftgrid_local_cluster::child::tail;
use raftgrid_local_cluster::replicas::Replicas;
use raftgrid_local_cluster::spec::ReplicaSpec;
use raftgrid_proto::v1::{StateRequest, StateResponse};
use raftgrid_rpc::methods::CLUSTER_STATE;
use rustix::process::Signal;

use crate::limits::{CHECK_PAUSE, STATE_TIMEOUT, WAIT_TIMEOUT};

/// The program that a replica runs.
#[derive(Clone, Debug)]
pub struct Program {
    pub file: PathBuf,
    /// Flags that follow those of the instance.
    pub flags: Vec<String>,
}

/// A cluster of processes. The threads of a run share it.
pub struct Cluster {
    processes: Replicas,
    programs: Vec<Mutex<Program>>,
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
    folder
        .map(|folder| folder.join(name))
        .with_context(|| format!("{name} is not built; `make campaigns` builds it"))
}

impl std::ops::Deref for Cluster {
    type Target = Replicas;

    fn deref(&self) -> &Replicas {
        &self.processes
    }
}

impl Cluster {
    /// Creates a cluster without starting its processes.
    pub fn new(controld: &Path, replicas: Vec<ReplicaSpec>) -> Result<Self> {
        let program = Program { file: controld.to_owned(), flags: Vec::new() };
        let programs = replicas.iter().map(|_| Mutex::new(program.clone())).collect();
        let processes = Replicas::new("chaos", replicas);
        let state_client = Client::new(ClientConfig::new(processes.endpoints()))
            .context("failed to make a client")?;
        Ok(Self { processes, programs, state_client })
    }

    /// Returns replicas on the loopback interface, with their files in `dir`.
    pub fn loopback(dir: &Path, count: usize) -> Result<Vec<ReplicaSpec>> {
        std::fs::create_dir_all(dir)
            .with_context(|| format!("failed to make {}", dir.display()))?;
        ReplicaSpec::many(dir, count).map_err(|failure| anyhow::anyhow!("{failure}"))
    }

    /// Starts `members` replicas and waits for their leader. `spare` more can join later.
    pub fn launch(program: &Program, dir: &Path, members: usize, spare: usize) -> Result<Self> {
        let mut replicas = Self::loopback(dir, members + spare)?;
        replicas[members..].iter_mut().for_each(|replica| replica.joins = true);
        let cluster = Self::new(&program.file, replicas)?;
        (0..members + spare).for_each(|at| cluster.set_program(at, program.clone()));
        (0..members).try_for_each(|at| cluster.start(at))?;
        cluster.wait_for_leader().with_context(|| cluster.last_words())?;
        Ok(cluster)
    }

    /// Returns the command line of a replica.
    pub fn command(&self, at: usize) -> Command {
        self.command_below(at, &self.replicas[at].wrapper)
    }

    fn command_below(&self, at: usize, wrapper: &[String]) -> Command {
        let program = self.programs[at].lock().clone();
        let mut command = self.command_with(at, wrapper, &program.file);
        command.args(&program.flags);
        command
    }

    /// Sets the program that the replica runs from its next start on.
    pub fn set_program(&self, at: usize, program: Program) {
        *self.programs[at].lock() = program;
    }

    /// Starts a replica that doesn't run.
    pub fn start(&self, at: usize) -> Result<()> {
        Ok(self.start_command(at, &mut self.command(at))?)
    }

    /// Starts a replica without its wrapper.
    pub fn start_plain(&self, at: usize) -> Result<()> {
        Ok(self.start_command(at, &mut self.command_below(at, &[]))?)
    }

    /// Stops a replica with SIGTERM and waits for its end. The replica transfers the leadership
    /// first. Fails if the exit status isn't 0.
    pub fn terminate(&self, at: usize) -> Result<()> {
        self.signal(at, Signal::TERM)?;
        let ended = wait_for("a replica to end after SIGTERM", || self.exit_status(at))?;
        self.kill(at);
        if !ended.success() {
            bail!(
                "replica {} ended with {ended} after SIGTERM\n{}",
                self.replicas[at].node,
                self.last_words()
            );
        }
        Ok(())
    }

    /// Returns the client addresses of the replicas that should be running.
    pub fn running_endpoints(&self) -> Vec<String> {
        self.running().into_iter().map(|at| self.replicas[at].client.clone()).collect()
    }

    /// Returns the process ids and indices of the running replicas.
    pub fn pids(&self) -> Vec<(u32, usize)> {
        (0..self.replicas.len()).filter_map(|at| Some((self.pid(at)?, at))).collect()
    }

    /// Returns the id and exit status of each replica that ended by itself.
    pub fn died(&self) -> Vec<(u64, String)> {
        let died = |at: usize| Some((self.replicas[at].node, self.exit_status(at)?.to_string()));
        (0..self.replicas.len()).filter_map(died).collect()
    }

    /// Returns a replica's state, or `None` if it doesn't answer.
    pub fn state(&self, at: usize) -> Option<StateResponse> {
        self.state_client
            .call_on(&self.replicas[at].client, &CLUSTER_STATE, &StateRequest::new(), STATE_TIMEOUT)
            .ok()
    }

    /// Returns the replica that claims to lead in the highest term.
    pub fn leader(&self) -> Option<usize> {
        let leaders = self.running().into_iter().filter_map(|at| Some((self.state(at)?, at)));
        leaders
            .filter(|(state, _)| state.role == "leader")
            .max_by_key(|(state, _)| state.term)
            .map(|(_, at)| at)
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
            let states: Vec<StateResponse> =
                self.running().iter().map(|at| self.state(*at)).collect::<Option<_>>()?;
            states
                .windows(2)
                .all(|pair| pair[0].applied_index == pair[1].applied_index)
                .then_some(states)
        })?;
        if states.windows(2).any(|pair| pair[0].state_digest != pair[1].state_digest) {
            let digests: Vec<String> = states
                .iter()
                .map(|it| format!("{}: {}", it.node_id, hex::encode(&it.state_digest)))
                .collect();
            bail!("digests at index {} differ: {}", states[0].applied_index, digests.join(", "));
        }
        Ok(states[0].applied_index)
    }

    /// Returns the state of each replica in a few words, or its last log line if it doesn't answer.
    pub fn overview(&self) -> String {
        let describe = |at: usize| match self.state(at) {
            Some(it) => format!(
                "{}: {}, term {}, applied {}",
                it.node_id, it.role, it.term, it.applied_index
            ),
            None => format!(
                "{}: no answer after {:?}",
                self.replicas[at].node,
                self.log(at).lines().last().unwrap_or_default()
            ),
        };
        self.running().into_iter().map(describe).collect::<Vec<_>>().join("; ")
    }

    /// Returns the output of all processes of a replica so far.
    pub fn log(&self, at: usize) -> String {
        std::fs::read_to_string(&self.replicas[at].log).unwrap_or_default()
    }

    /// Returns the last lines of all logs.
    pub fn last_words(&self) -> String {
        self.replicas.iter().filter(|it| it.log.exists()).map(|it| tail(&it.log)).collect()
    }
}

/// Calls `look` until it returns a value. Fails after `WAIT_TIMEOUT`. `what` describes the
/// condition in the error.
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
