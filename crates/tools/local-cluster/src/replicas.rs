//! Replicas that end with their owner, as in tests. Those of a dev cluster outlive gridctl instead.

use std::io;
use std::path::Path;
use std::process::{Command, ExitStatus};

use parking_lot::Mutex;

use crate::child::{self, Child, Signal};
use crate::spec::{self, ReplicaSpec};

/// The replicas of a cluster, by position. Threads can share them. A change of a field applies from
/// the next start of a replica on.
pub struct Replicas {
    pub replicas: Vec<ReplicaSpec>,
    pub cluster_name: String,
    pub preset: &'static str,
    /// The value of `--peers`.
    pub peers: String,
    /// Environment variables of the replicas.
    pub env: Vec<(String, String)>,
    processes: Vec<Mutex<Option<Child>>>,
}

impl Replicas {
    /// Starts nothing.
    pub fn new(cluster_name: &str, replicas: Vec<ReplicaSpec>) -> Self {
        let peers = spec::peers(&replicas);
        let processes = replicas.iter().map(|_| Mutex::new(None)).collect();
        Self {
            replicas,
            cluster_name: cluster_name.to_owned(),
            preset: spec::PRESET,
            peers,
            env: vec![],
            processes,
        }
    }

    /// Adds a replica, but not to `peers`. Returns its position.
    pub fn add(&mut self, replica: ReplicaSpec) -> usize {
        self.replicas.push(replica);
        self.processes.push(Mutex::new(None));
        self.replicas.len() - 1
    }

    /// Returns the command that runs a replica below `wrapper`.
    pub fn command_with(&self, at: usize, wrapper: &[String], controld: &Path) -> Command {
        let mut command = child::wrapped(wrapper, controld);
        command
            .args(self.replicas[at].arguments(&self.cluster_name, self.preset, &self.peers))
            .envs(self.env.clone());
        command
    }

    /// Starts a replica that doesn't run.
    pub fn start_command(&self, at: usize, command: &mut Command) -> io::Result<()> {
        *self.processes[at].lock() = Some(Child::start(command, &self.replicas[at].log)?);
        Ok(())
    }

    /// Hands over the process of a replica, which then no longer counts as running.
    pub fn take(&self, at: usize) -> Option<Child> {
        self.processes[at].lock().take()
    }

    /// Kills a replica with SIGKILL, and waits for its end.
    pub fn kill(&self, at: usize) {
        drop(self.take(at));
    }

    /// Does nothing if the replica doesn't run.
    pub fn signal(&self, at: usize, signal: Signal) -> io::Result<()> {
        self.processes[at].lock().as_ref().map_or(Ok(()), |process| process.signal(signal))
    }

    /// Returns the exit status of a replica that has ended, but not by `kill`.
    pub fn exit_status(&self, at: usize) -> Option<ExitStatus> {
        self.processes[at].lock().as_mut()?.exit_status()
    }

    pub fn pid(&self, at: usize) -> Option<u32> {
        self.processes[at].lock().as_ref().map(Child::id)
    }

    /// Returns the replicas that were started, and not killed since.
    pub fn running(&self) -> Vec<usize> {
        (0..self.replicas.len()).filter(|at| self.pid(*at).is_some()).collect()
    }

    /// Returns the client addresses of all replicas, also of those that don't run.
    pub fn endpoints(&self) -> Vec<String> {
        self.replicas.iter().map(|it| it.client.clone()).collect()
    }
}
