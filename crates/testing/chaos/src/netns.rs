//! Runs replicas or workers in separate network namespaces that are connected by a bridge. Needs
//! root and `ip`.
//!
//! Here the kernel drops packets, not a proxy. To block the direction from A to B, the namespace of
//! A gets a blackhole route to B's address. That also drops A's TCP acknowledgements to B.

use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context, Result, bail};

use raftgrid_local_cluster::spec::ReplicaSpec;

const CLIENT_PORT: u16 = 40_051;
const RAFT_PORT: u16 = 50_051;

/// The namespaces of a run. They are removed when this value is dropped.
pub struct Net {
    /// Prefix of the names, unique for this run.
    tag: String,
    /// Second and third byte of the addresses.
    subnet: (u8, u8),
    replicas: usize,
}

fn ip(args: &str) -> Result<()> {
    let output = Command::new("ip").args(args.split_whitespace()).stdin(Stdio::null()).output();
    let output = output.context("failed to run ip")?;
    if !output.status.success() {
        bail!("failed: ip {args}: {}", String::from_utf8_lossy(&output.stderr).trim());
    }
    Ok(())
}

impl Net {
    /// Creates a bridge, and a namespace for each replica. Fails if this machine doesn't allow it.
    pub fn new(replicas: usize) -> Result<Self> {
        let id = std::process::id();
        let subnet = (100 + (id % 100) as u8, (id / 100 % 250) as u8);
        let net = Self { tag: format!("rg{id:x}"), subnet, replicas };
        net.lay_out()?;
        Ok(net)
    }

    fn bridge(&self) -> String {
        format!("{}b", self.tag)
    }

    fn namespace(&self, at: usize) -> String {
        format!("{}n{}", self.tag, at + 1)
    }

    fn address(&self, at: usize) -> String {
        format!("10.{}.{}.{}", self.subnet.0, self.subnet.1, at + 1)
    }

    /// Returns the address at which the namespaces reach processes that are in none of them.
    pub fn host_address(&self) -> String {
        format!("10.{}.{}.254", self.subnet.0, self.subnet.1)
    }

    /// Returns the prefix that runs a command in a namespace.
    pub fn wrap(&self, at: usize) -> Vec<String> {
        ["ip", "netns", "exec"]
            .iter()
            .map(|word| (*word).to_owned())
            .chain([self.namespace(at)])
            .collect()
    }

    /// Connects a namespace to the bridge, or disconnects it.
    pub fn set_link(&self, at: usize, up: bool) -> Result<()> {
        ip(&format!("link set {}o{} {}", self.tag, at + 1, if up { "up" } else { "down" }))
    }

    fn lay_out(&self) -> Result<()> {
        let bridge = self.bridge();
        let host = format!("{}/24", self.host_address());
        ip(&format!("link add {bridge} type bridge"))?;
        ip(&format!("addr add {host} dev {bridge}"))?;
        ip(&format!("link set {bridge} up"))?;
        for at in 0..self.replicas {
            let space = self.namespace(at);
            let address = self.address(at);
            let outer = format!("{}o{}", self.tag, at + 1);
            let inner = format!("{}i{}", self.tag, at + 1);
            ip(&format!("netns add {space}"))?;
            ip(&format!("link add {outer} type veth peer name {inner}"))?;
            ip(&format!("link set {inner} netns {space}"))?;
            ip(&format!("link set {outer} master {bridge}"))?;
            ip(&format!("link set {outer} up"))?;
            ip(&format!("-n {space} addr add {address}/24 dev {inner}"))?;
            ip(&format!("-n {space} link set {inner} up"))?;
            ip(&format!("-n {space} link set lo up"))?;
        }
        Ok(())
    }

    /// Returns the instances that run in the namespaces.
    pub fn instances(&self, dir: &Path) -> Vec<ReplicaSpec> {
        let instance = |at: usize| ReplicaSpec {
            client: format!("{}:{CLIENT_PORT}", self.address(at)),
            raft: format!("{}:{RAFT_PORT}", self.address(at)),
            wrapper: self.wrap(at),
            flags: vec!["--insecure".to_owned()],
            ..ReplicaSpec::new(dir, at as u64 + 1)
        };
        (0..self.replicas).map(instance).collect()
    }

    /// Drops all packets from `from` to `to`.
    pub fn block(&self, from: usize, to: usize) -> Result<()> {
        ip(&format!("-n {} route replace blackhole {}/32", self.namespace(from), self.address(to)))
    }

    /// Stops dropping packets from `from` to `to`.
    pub fn unblock(&self, from: usize, to: usize) -> Result<()> {
        // This fails if the direction isn't blocked.
        let _ =
            ip(&format!("-n {} route del blackhole {}/32", self.namespace(from), self.address(to)));
        Ok(())
    }
}

impl Drop for Net {
    fn drop(&mut self) {
        for at in 0..self.replicas {
            // The kernel deletes the links of a namespace later, but the next `Net` needs their
            // names.
            let _ = ip(&format!("link del {}o{}", self.tag, at + 1));
            let _ = ip(&format!("netns del {}", self.namespace(at)));
        }
        let _ = ip(&format!("link del {}", self.bridge()));
    }
}
