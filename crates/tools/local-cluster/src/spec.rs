//! The addresses, files and command lines of replicas and workers on this machine.

use std::path::{Path, PathBuf};

use raftgrid_terminal::failure::Result;

use crate::ports;

/// The timing preset for one machine.
pub const PRESET: &str = "local";

/// One replica.
#[derive(Clone, Debug, Default)]
pub struct ReplicaSpec {
    /// Its id, from 1.
    pub node: u64,
    pub client: String,
    /// Address on which it listens for peers.
    pub raft: String,
    /// Address of a proxy in front of `raft`, which its peers use.
    pub proxy: Option<String>,
    /// Address of metrics and health checks, or `off`.
    pub http: String,
    pub data_dir: PathBuf,
    /// Receives its output.
    pub log: PathBuf,
    /// Begins the command line, for example `ip netns exec …` or `strace …`.
    pub wrapper: Vec<String>,
    /// Ends the command line.
    pub flags: Vec<String>,
    /// It is no bootstrap member, but joins the cluster later.
    pub joins: bool,
}

impl ReplicaSpec {
    /// A replica with its files in `dir`, and without addresses.
    pub fn new(dir: &Path, node: u64) -> Self {
        let data_dir = dir.join(format!("controld-{node}"));
        let log = dir.join(format!("controld-{node}.log"));
        Self { node, data_dir, log, http: "off".to_owned(), ..Self::default() }
    }

    /// A replica on free ports of the loopback interface.
    pub fn on_loopback(dir: &Path, node: u64) -> Result<Self> {
        Ok(Self::on_ports(dir, node, &ports::choose(3)?))
    }

    /// The replicas 1 to `count`, on the loopback interface.
    pub fn many(dir: &Path, count: usize) -> Result<Vec<Self>> {
        // Only the ports of one call are sure to differ.
        let ports = ports::choose(3 * count)?;
        Ok((1..)
            .zip(ports.chunks(3))
            .map(|(node, ports)| Self::on_ports(dir, node, ports))
            .collect())
    }

    fn on_ports(dir: &Path, node: u64, ports: &[u16]) -> Self {
        let [client, raft, http] = [0, 1, 2].map(|at| format!("127.0.0.1:{}", ports[at]));
        Self { client, raft, http, ..Self::new(dir, node) }
    }

    /// The address that its peers use.
    pub fn advertised(&self) -> &str {
        self.proxy.as_ref().unwrap_or(&self.raft)
    }

    /// The arguments of controld. [`peers`] makes the last one.
    pub fn arguments(&self, cluster_name: &str, preset: &str, peers: &str) -> Vec<String> {
        let mut arguments = words(&[
            ("--node-id", &self.node.to_string()),
            ("--cluster-name", cluster_name),
            ("--data-dir", &self.data_dir.display().to_string()),
            ("--client-addr", &self.client),
            ("--raft-addr", &self.raft),
            ("--http-addr", &self.http),
            ("--peers", peers),
            ("--preset", preset),
        ]);
        arguments
            .extend(self.joins.then(|| "--join".to_owned()).into_iter().chain(self.flags.clone()));
        arguments
    }

    /// The arguments of etcd as this member of `all`. Tests and benchmarks compare with etcd.
    pub fn etcd_arguments(&self, all: &[Self]) -> Vec<String> {
        let members: Vec<String> =
            all.iter().map(|it| format!("n{}=http://{}", it.node, it.advertised())).collect();
        let client = format!("http://{}", self.client);
        words(&[
            ("--name", &format!("n{}", self.node)),
            ("--data-dir", &self.data_dir.join("etcd").display().to_string()),
            ("--listen-client-urls", &client),
            ("--advertise-client-urls", &client),
            ("--listen-peer-urls", &format!("http://{}", self.raft)),
            ("--initial-advertise-peer-urls", &format!("http://{}", self.advertised())),
            ("--initial-cluster", &members.join(",")),
            ("--log-level", "error"),
        ])
    }
}

/// The value of `--peers`: all bootstrap members.
pub fn peers(replicas: &[ReplicaSpec]) -> String {
    let members = replicas.iter().filter(|it| !it.joins);
    members
        .map(|it| format!("{}={}/{}", it.node, it.advertised(), it.client))
        .collect::<Vec<_>>()
        .join(",")
}

/// The arguments of workerd. The worker keeps its files in `dir/name`.
pub fn worker_arguments(
    dir: &Path,
    name: &str,
    endpoints: &[String],
    slots: u32,
    preset: &str,
) -> Vec<String> {
    words(&[
        ("--node-id", name),
        ("--endpoints", &endpoints.join(",")),
        ("--dir", &dir.join(name).display().to_string()),
        ("--slots", &slots.to_string()),
        ("--advertise-addr", "127.0.0.1"),
        ("--preset", preset),
    ])
}

fn words(flags: &[(&str, &str)]) -> Vec<String> {
    flags.iter().flat_map(|(flag, value)| [(*flag).to_owned(), (*value).to_owned()]).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn peers_are_the_bootstrap_members_behind_their_proxies() {
        let replica = |node| ReplicaSpec {
            node,
            client: "c".into(),
            raft: "r".into(),
            ..ReplicaSpec::default()
        };
        let behind_proxy = ReplicaSpec { proxy: Some("p".into()), ..replica(2) };
        assert_eq!(
            peers(&[replica(1), behind_proxy, ReplicaSpec { joins: true, ..replica(3) }]),
            "1=r/c,2=p/c"
        );
    }
}
