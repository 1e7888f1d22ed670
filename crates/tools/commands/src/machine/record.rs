//! What `gridctl` remembers about this machine.

use std::str::FromStr;

use raftgrid_config::InvalidValue;
use raftgrid_local_cluster::process::Process;
use serde::{Deserialize, Serialize};

/// The format of the machine's folder. In format 1, a replica had the worker in its process.
pub(super) const FORMAT: u64 = 2;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Program {
    Replica,
    Worker,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Machine {
    #[serde(default = "first_format")]
    pub(super) format: u64,
    /// The name of its cluster.
    pub(super) cluster: String,
    /// The name of its worker.
    pub(super) name: String,
    /// The IP address or host name at which other machines reach it.
    pub(super) address: String,
    pub(super) ports: Ports,
    /// `None` if it is only a worker.
    pub(super) replica_id: Option<u64>,
    pub(super) stage: Stage,
    /// Whether systemd runs its processes.
    pub(super) is_service: bool,
    /// The processes that `gridctl` has started last, if they are no services.
    #[serde(rename = "process")]
    pub(super) replica_process: Option<Process>,
    pub(super) worker_process: Option<Process>,
    /// Where its worker serves health checks, on loopback.
    pub(super) health_port: Option<u16>,
}

fn first_format() -> u64 {
    1
}

/// How far the first `up` or `join` has come. After a crash, the next one continues there.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Stage {
    /// Its files are incomplete, and no process has used them.
    Preparing,
    /// It is the first replica of a new cluster.
    Founding,
    /// It is a new replica, and may be a member already.
    Joining {
        invitation_id: String,
        /// The member that ran on this machine before, and is lost.
        replaces: Option<u64>,
    },
    Ready,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ports {
    pub(super) client: u16,
    pub(super) raft: u16,
    pub(super) http: u16,
}

impl Default for Ports {
    fn default() -> Self {
        Self { client: 40051, raft: 50051, http: 30051 }
    }
}

impl FromStr for Ports {
    type Err = InvalidValue;

    fn from_str(text: &str) -> Result<Self, InvalidValue> {
        let invalid = || InvalidValue::new("list of three ports", text, "40051,50051,30051");
        let port = |word: &str| word.trim().parse().ok().filter(|port| *port != 0);
        let ports: Option<Vec<u16>> = text.split(',').map(port).collect();
        let Some(&[client, raft, http]) = ports.as_deref() else { return Err(invalid()) };
        let are_distinct = client != raft && client != http && raft != http;
        are_distinct.then_some(Self { client, raft, http }).ok_or_else(invalid)
    }
}

impl Machine {
    /// Returns HOST:PORT, as other machines use it.
    pub(super) fn endpoint(&self, port: u16) -> String {
        format!("{}:{port}", self.host())
    }

    /// Returns the address, with brackets if it is one of IPv6.
    pub(super) fn host(&self) -> String {
        let address = &self.address;
        if address.contains(':') { format!("[{address}]") } else { address.clone() }
    }

    pub(super) fn is_on_loopback(&self) -> bool {
        raftgrid_rpc::channel::is_loopback(&self.endpoint(self.ports.client))
    }

    /// Returns where a replica listens. The address of a machine in a cloud often belongs to none
    /// of its interfaces, so it takes all of them.
    pub(super) fn listen_address(&self, port: u16) -> String {
        if self.is_on_loopback() {
            self.endpoint(port)
        } else if self.address.contains(':') {
            format!("[::]:{port}")
        } else {
            format!("0.0.0.0:{port}")
        }
    }

    pub(super) fn health_address(&self) -> String {
        format!("127.0.0.1:{}", self.health_port.unwrap_or(self.ports.http))
    }

    /// Returns what it runs, in the order of a start.
    pub(super) fn programs(&self) -> &'static [Program] {
        match self.replica_id {
            Some(_) => &[Program::Replica, Program::Worker],
            None => &[Program::Worker],
        }
    }

    pub(super) fn process(&self, program: Program) -> Option<&Process> {
        match program {
            Program::Replica => self.replica_process.as_ref(),
            Program::Worker => self.worker_process.as_ref(),
        }
    }

    pub(super) fn set_process(&mut self, program: Program, process: Option<Process>) {
        match program {
            Program::Replica => self.replica_process = process,
            Program::Worker => self.worker_process = process,
        }
    }

    /// Returns a noun phrase, such as `replica 2 and the worker gpu-7`.
    pub(super) fn role(&self) -> String {
        match self.replica_id {
            Some(id) => format!("replica {id} and the worker {}", self.name),
            None => format!("the worker {}", self.name),
        }
    }
}
