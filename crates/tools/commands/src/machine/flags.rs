//! The flags that `up` and `join` share.

use std::path::PathBuf;

use raftgrid_terminal::failure::Failure;
use structopt::StructOpt;

use super::home::Home;
use super::record::{FORMAT, Machine, Ports, Stage};

// Flattened into commands; see `Global`.
#[derive(Clone, Debug, StructOpt)]
pub struct MachineFlags {
    /// Run as a service of systemd, which starts again after a crash or a reboot
    #[structopt(long)]
    pub service: bool,
    /// Where other machines reach this one [default: its IP address]
    #[structopt(long, value_name = "HOST")]
    pub address: Option<String>,
    /// Ports for clients, replicas and HTTP [default: 40051,50051,30051]
    #[structopt(long, value_name = "LIST")]
    pub ports: Option<Ports>,
    /// Name of its worker [default: the host's]
    #[structopt(long, value_name = "NAME")]
    pub name: Option<String>,
    /// Python of its worker [default: one with the package raftgrid]
    #[structopt(long, parse(from_os_str), value_name = "FILE")]
    pub python: Option<PathBuf>,
    /// Its cloud provider, such as aws, gcp or azure
    #[structopt(long, value_name = "NAME")]
    pub cloud_provider: Option<String>,
    /// Its region, for constraints of tasks
    #[structopt(long, value_name = "NAME")]
    pub region: Option<String>,
}

impl MachineFlags {
    /// Returns the record of a new worker. `detected` is its address if none is given.
    pub(super) fn new_machine(&self, cluster: &str, detected: String) -> Machine {
        let host_name = || rustix::system::uname().nodename().to_string_lossy().into_owned();
        Machine {
            format: FORMAT,
            cluster: cluster.to_owned(),
            name: self.name.clone().unwrap_or_else(host_name),
            address: self.given_address().unwrap_or(detected),
            ports: self.ports.unwrap_or_default(),
            replica_id: None,
            stage: Stage::Preparing,
            is_service: self.service,
            replica_process: None,
            worker_process: None,
            health_port: None,
        }
    }

    pub(super) fn given_address(&self) -> Option<String> {
        self.address.as_ref().map(|address| address.trim_matches(['[', ']']).to_owned())
    }
}

pub(super) fn set_up_otherwise(home: &Home, flag: &str) -> Failure {
    Failure::usage(
        format!("this machine is set up already, with another {flag}"),
        format!("the same command without it; the settings are in {}", home.folder().display()),
    )
}
