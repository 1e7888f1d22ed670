//! `dev.json`: the processes of a dev cluster, where they listen and how they are started.
//!
//! `gridctl dev` writes it under a file lock and replaces it atomically. Every command that needs
//! endpoints reads it.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};

use rustix::fs::{FlockOperation, flock};
use serde::{Deserialize, Serialize};

use crate::process::Process;
use crate::spec::ReplicaSpec;
use raftgrid_terminal::failure::{Failure, Result};

/// Makes a path absolute without resolving links: dev.json and /proc are compared by text.
pub fn absolute(path: &Path) -> Result<PathBuf> {
    std::path::absolute(path).map_err(|error| {
        Failure::new(format!("failed to find {}: {error}", path.display()), "an absolute path")
    })
}

/// Format of dev.json.
const VERSION: u32 = 1;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DevState {
    version: u32,
    pub cluster_name: String,
    pub nodes: Vec<Node>,
}

/// A replica or a worker.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Node {
    /// controld-1, worker-2, …
    pub name: String,
    pub kind: Kind,
    /// None if it was stopped or killed.
    pub process: Option<Process>,
    pub program: PathBuf,
    pub arguments: Vec<String>,
    pub log: PathBuf,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Kind {
    Replica {
        node_id: u64,
        client_address: String,
        raft_address: String,
        /// Address of metrics and health.
        http_address: String,
    },
    Worker,
}

impl Node {
    /// A replica that is not started yet.
    pub fn replica(spec: &ReplicaSpec, program: &Path, arguments: Vec<String>) -> Self {
        let ReplicaSpec { node, client, raft, http, log, .. } = spec.clone();
        let kind = Kind::Replica {
            node_id: node,
            client_address: client,
            raft_address: raft,
            http_address: http,
        };
        Self {
            name: format!("controld-{node}"),
            kind,
            process: None,
            program: program.to_owned(),
            arguments,
            log,
        }
    }

    pub fn alive(&self) -> bool {
        self.process.as_ref().is_some_and(Process::alive)
    }

    /// None for workers.
    pub fn client_address(&self) -> Option<&str> {
        match &self.kind {
            Kind::Replica { client_address, .. } => Some(client_address),
            Kind::Worker => None,
        }
    }

    /// URL of a replica's metrics.
    pub fn metrics(&self) -> Option<String> {
        self.url("/metrics")
    }

    fn url(&self, path: &str) -> Option<String> {
        match &self.kind {
            Kind::Replica { http_address, .. } => Some(format!("http://{http_address}{path}")),
            Kind::Worker => None,
        }
    }
}

impl DevState {
    pub fn new(cluster_name: String, nodes: Vec<Node>) -> Self {
        Self { version: VERSION, cluster_name, nodes }
    }

    /// Client addresses of all replicas, including those that don't run: a client finds one that
    /// does.
    pub fn endpoints(&self) -> Vec<String> {
        self.nodes.iter().filter_map(|node| node.client_address().map(str::to_owned)).collect()
    }

    pub fn replicas(&self) -> impl Iterator<Item = &Node> {
        self.nodes.iter().filter(|node| matches!(node.kind, Kind::Replica { .. }))
    }

    pub fn workers(&self) -> impl Iterator<Item = &Node> {
        self.nodes.iter().filter(|node| matches!(node.kind, Kind::Worker))
    }

    /// URL of the dashboard on the first replica that runs.
    pub fn dashboard(&self) -> Option<String> {
        self.replicas().filter(|node| node.alive()).find_map(|node| node.url("/"))
    }

    /// Says that too few replicas run for the cluster to work. None if enough run.
    pub fn shortage(&self) -> Option<String> {
        let all = self.replicas().count();
        let running = self.replicas().filter(|node| node.alive()).count();
        let cause = format!(
            "no majority of the replicas is running ({running} of {all}), so the cluster waits"
        );
        (running * 2 <= all).then_some(cause)
    }

    /// Says which nodes are down and how to start them. None if all run.
    pub fn down(&self) -> Option<String> {
        let down: Vec<&str> =
            self.nodes.iter().filter(|node| !node.alive()).map(|node| node.name.as_str()).collect();
        let first = down.first()?;
        if down.len() == self.nodes.len() {
            return Some("the cluster is stopped; gridctl dev up starts it again".to_owned());
        }
        let what = self.shortage().unwrap_or_else(|| format!("down: {}", down.join(", ")));
        Some(format!("{what}; gridctl dev restart {first} starts {first} again"))
    }

    /// Finds a node by its name, or a replica by its number.
    pub fn node(&self, word: &str) -> Result<&Node> {
        let found = self.nodes.iter().find(|node| match &node.kind {
            Kind::Replica { node_id, .. } => node.name == word || node_id.to_string() == word,
            Kind::Worker => node.name == word,
        });
        found.ok_or_else(|| {
            let names: Vec<&str> = self.nodes.iter().map(|node| node.name.as_str()).collect();
            Failure::new(
                format!("node {word} does not exist"),
                format!("one of {}", names.join(", ")),
            )
        })
    }

    /// `name` must be a node's.
    pub fn node_mut(&mut self, name: &str) -> &mut Node {
        self.nodes.iter_mut().find(|node| node.name == name).expect("names come from this state")
    }

    /// The cluster in `directory`; None if there is none.
    pub fn load(directory: &Path) -> Result<Option<Self>> {
        let path = directory.join("dev.json");
        let hint = format!("move {} away, then gridctl dev up", directory.display());
        let text = match fs::read_to_string(&path) {
            Ok(text) => text,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(error) => {
                return Err(Failure::new(
                    format!("failed to read {}: {error}", path.display()),
                    hint,
                ));
            }
        };
        let state: Self = serde_json::from_str(&text).map_err(|error| {
            Failure::new(format!("{} does not parse: {error}", path.display()), hint.as_str())
        })?;
        if state.version != VERSION {
            let cause = format!(
                "{} has format {}, and this program reads format {VERSION}",
                path.display(),
                state.version
            );
            return Err(Failure::new(cause, hint));
        }
        // The file names programs to run. `save` makes it private, and a git checkout doesn't.
        let is_private = |it: fs::Metadata| {
            it.uid() == rustix::process::geteuid().as_raw() && it.mode() & 0o077 == 0
        };
        if !fs::symlink_metadata(&path).is_ok_and(is_private) {
            let cause = format!(
                "{} is not your private file, so somebody else may have written it",
                path.display()
            );
            return Err(Failure::new(
                cause,
                format!("{hint}; or chmod 600 it, if you made this cluster"),
            ));
        }
        Ok(Some(state))
    }

    /// Like [`DevState::load`], but fails if there is none.
    pub fn expect(directory: &Path) -> Result<Self> {
        Self::load(directory)?.ok_or_else(|| {
            let cause = format!(
                "no dev cluster here: {} does not exist",
                directory.join("dev.json").display()
            );
            Failure::new(cause, "gridctl dev up, or --dir DIR")
        })
    }

    /// Replaces dev.json atomically and durably.
    pub fn save(&self, directory: &Path) -> Result<()> {
        let path = directory.join("dev.json");
        let json = serde_json::to_vec_pretty(self).map_err(io::Error::from);
        json.and_then(|json| raftgrid_os::durable::replace_private(&path, &json)).map_err(|error| {
            Failure::new(
                format!("failed to write {}: {error}", path.display()),
                "check the space and permissions there",
            )
        })
    }
}

/// A lock on the directory while its processes are started or stopped. Released when dropped and
/// when the process ends.
pub struct Lock {
    _file: File,
}

impl Lock {
    /// Waits until the lock is free. Makes the directory if there is none.
    pub fn take(directory: &Path) -> Result<Self> {
        let path = directory.join("lock");
        let take = || -> io::Result<File> {
            fs::DirBuilder::new().recursive(true).mode(0o700).create(directory)?;
            let file = File::options().create(true).truncate(false).write(true).open(&path)?;
            flock(&file, FlockOperation::LockExclusive)?;
            Ok(file)
        };
        let file = take().map_err(|error| {
            Failure::new(
                format!("failed to lock {}: {error}", path.display()),
                "--dir DIR, with a directory that you may write",
            )
        })?;
        Ok(Self { _file: file })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn state() -> DevState {
        let node = |name: &str, kind| Node {
            name: name.to_owned(),
            kind,
            process: Some(Process { pid: 77, start_ticks: 5, boot_id: "boot".to_owned() }),
            program: PathBuf::from("/bin/controld"),
            arguments: vec!["--node-id".to_owned(), "1".to_owned()],
            log: PathBuf::from("a.log"),
        };
        let replica = |id: u64| Kind::Replica {
            node_id: id,
            client_address: format!("127.0.0.1:2000{id}"),
            raft_address: format!("127.0.0.1:3000{id}"),
            http_address: format!("127.0.0.1:4000{id}"),
        };
        let nodes = vec![
            node("controld-1", replica(1)),
            node("controld-2", replica(2)),
            node("worker-1", Kind::Worker),
        ];
        DevState::new("dev".to_owned(), nodes)
    }

    #[test]
    fn what_is_saved_is_loaded_and_the_old_file_is_replaced() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        assert_eq!(DevState::load(directory.path()).expect("no error"), None);
        let mut state = state();
        state.save(directory.path()).expect("saved");
        assert_eq!(DevState::load(directory.path()).expect("no error"), Some(state.clone()));
        state.node_mut("worker-1").process = None;
        state.save(directory.path()).expect("saved again");
        assert_eq!(DevState::load(directory.path()).expect("no error"), Some(state));
        let names: Vec<_> = fs::read_dir(directory.path())
            .expect("there")
            .flatten()
            .map(|e| e.file_name())
            .collect();
        assert_eq!(names, ["dev.json"]);
    }

    #[test]
    fn a_torn_or_newer_file_is_named_and_kept() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        fs::write(directory.path().join("dev.json"), "{\"version\":").expect("written");
        let line = DevState::load(directory.path()).unwrap_err().to_string();
        assert!(line.contains("dev.json does not parse") && line.contains("try: "), "{line}");
        let newer = serde_json::to_string(&state())
            .expect("it is")
            .replace("\"version\":1", "\"version\":2");
        fs::write(directory.path().join("dev.json"), newer).expect("written");
        let line = DevState::load(directory.path()).unwrap_err().to_string();
        assert!(line.contains("format 2"), "{line}");
    }

    #[test]
    fn the_dashboard_is_that_of_a_replica_that_runs() {
        let mut state = state();
        assert_eq!(state.dashboard(), None);
        state.node_mut("controld-2").process = Process::from_pid(std::process::id().cast_signed());
        assert_eq!(state.dashboard().as_deref(), Some("http://127.0.0.1:40002/"));
    }

    #[test]
    fn nodes_that_are_down_are_named_with_the_command_that_starts_them() {
        let mut state = state();
        let own = Process::from_pid(std::process::id().cast_signed());
        state.nodes.iter_mut().for_each(|node| node.process.clone_from(&own));
        assert_eq!((state.shortage(), state.down()), (None, None));
        state.node_mut("worker-1").process = None;
        assert_eq!(state.shortage(), None);
        let text = state.down().expect("one is down");
        assert_eq!(text, "down: worker-1; gridctl dev restart worker-1 starts worker-1 again");
        state.node_mut("controld-2").process = None;
        let text = state.down().expect("two are down");
        assert!(
            text.contains("(1 of 2), so the cluster waits; gridctl dev restart controld-2"),
            "{text}"
        );
        state.nodes.iter_mut().for_each(|node| node.process = None);
        assert!(state.down().expect("all are down").contains("gridctl dev up"));
    }

    #[test]
    fn nodes_are_found_by_name_and_replicas_by_number() {
        let state = state();
        assert_eq!(state.node("2").expect("it is there").name, "controld-2");
        assert_eq!(state.node("worker-1").expect("it is there").name, "worker-1");
        let line = state.node("9").unwrap_err().to_string();
        assert_eq!(line, "node 9 does not exist; try: one of controld-1, controld-2, worker-1");
        assert_eq!(state.endpoints(), ["127.0.0.1:20001", "127.0.0.1:20002"]);
    }
}
