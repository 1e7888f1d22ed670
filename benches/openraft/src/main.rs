//! Benchmarks a map that openraft replicates, under the load of the benchmark `embedded`.
//!
//! The durability is ours: the log is synced before an acknowledgement, and the state isn't. It
//! takes no snapshots and never restarts, which favours openraft.

#[path = "../../benches/embedded/load.rs"]
mod load;
mod log;
mod map;
mod network;

use std::collections::BTreeMap;
use std::fmt;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use openraft::{BasicNode, Config, SnapshotPolicy};

use crate::load::Put;
use crate::log::Log;
use crate::map::Map;
use crate::network::Network;

openraft::declare_raft_types!(pub(crate) Types: D = Put, R = ());

type Raft = openraft::Raft<Types, Map>;

impl fmt::Display for Put {
    fn fmt(&self, formatter: &mut fmt::Formatter) -> fmt::Result {
        write!(formatter, "put {}", self.key)
    }
}

async fn start(id: u64, address: &str, dir: &Path) -> anyhow::Result<Raft> {
    // The timeouts are those of `raftgrid-embed`.
    let config = Config {
        heartbeat_interval: 100,
        election_timeout_min: 1_000,
        election_timeout_max: 2_000,
        snapshot_policy: SnapshotPolicy::Never,
        ..Config::default()
    };
    let log = Log::create(&dir.join(format!("log-{id}")))?;
    let map = Map::create(&dir.join(format!("map-{id}")))?;
    let raft = Raft::new(id, Arc::new(config.validate()?), Network, log, map).await?;
    network::serve(raft.clone(), address)?;
    Ok(raft)
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let mut members = BTreeMap::new();
    let mut replicas = Vec::new();
    for (id, address) in (1..).zip(load::addresses()) {
        replicas.push(start(id, &address, dir.path()).await?);
        members.insert(id, BasicNode::new(address));
    }
    let leader = &replicas[0];
    leader.initialize(members).await?;
    leader.wait(Some(Duration::from_secs(30))).applied_index_at_least(Some(1), "a leader").await?;
    load::measure(async |put| {
        leader.client_write(put).await.expect("a calm cluster accepts it");
    })
    .await;
    for replica in replicas {
        replica.shutdown().await?;
    }
    Ok(())
}
