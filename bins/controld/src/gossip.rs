//! Gossip of this replica. It finds the addresses of other replicas, and the id of a cluster to join.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use raftgrid_gossip::{Config, Gossip, Replica, Role};
use raftgrid_peer_rpc::Hints;
use raftgrid_raft_driver::NodeId;
use raftgrid_replica_settings::StartupConfig;
use raftgrid_store::{BootMode, Store};
use raftgrid_store_rocks::RocksDisk;
use slog::{info, warn, Logger};

/// How often a joining replica looks whether gossip has found its cluster.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Returns the cluster id of the data directory, if it has one.
pub(crate) fn stored_cluster_id(config: &StartupConfig) -> Result<Option<String>> {
    Ok(Store::identity(&RocksDisk::new(), &config.data_dir)?.map(|identity| identity.cluster_id))
}

/// Starts gossip if it is on. If the configuration has no cluster id, this waits for one and sets it.
pub(crate) fn start(config: &mut StartupConfig, logger: &Logger) -> Result<Option<Gossip>> {
    let Some(gossip) = config.gossip.clone() else { return Ok(None) };
    let (BootMode::Bootstrap { cluster_id: configured, .. } | BootMode::Join { cluster_id: configured, .. }) =
        &config.membership.boot;
    let cluster_id = match stored_cluster_id(config)? {
        Some(stored) => stored,
        None if config.membership.lacks_cluster_id => find_cluster_id(config, &gossip, logger)?,
        None => configured.clone(),
    };
    if config.membership.lacks_cluster_id {
        config.membership.boot = BootMode::Join { cluster_id: cluster_id.clone(), node_id: config.membership.node };
    }
    Ok(Some(announce(config, &gossip, cluster_id, logger)?))
}

fn announce(config: &StartupConfig, gossip: &Config, cluster_id: String, logger: &Logger) -> Result<Gossip> {
    let (raft_address, client_address) =
        (config.membership.advertised_raft.clone(), config.membership.advertised_client.clone());
    let own = Replica { node_id: config.membership.node, cluster_id, raft_address, client_address };
    Ok(Gossip::start(gossip, Role::Replica(own), &config.driver.metrics, logger)?)
}

/// Waits until the replicas that gossip has found name one cluster. A false id does no harm: the
/// real cluster then refuses this replica, which has no data and no vote.
fn find_cluster_id(config: &StartupConfig, gossip: &Config, logger: &Logger) -> Result<String> {
    let member = announce(config, gossip, String::new(), logger)?;
    info!(logger, "waiting until gossip finds the cluster to join");
    let mut warned = false;
    loop {
        std::thread::sleep(POLL_INTERVAL);
        let ids = member.directory().replicas().into_iter().map(|replica| replica.cluster_id);
        let mut ids: BTreeSet<String> = ids.filter(|id| !id.is_empty()).collect();
        if ids.len() > 1 {
            if !std::mem::replace(&mut warned, true) {
                warn!(logger, "gossip has found several clusters; choose one with --cluster-id"; "clusters" => ?ids);
            }
        } else if let Some(id) = ids.pop_first() {
            return Ok(id);
        }
    }
}

/// Returns the Raft addresses that gossip has for a replica.
pub(crate) fn hints(gossip: &Gossip) -> Hints {
    let directory = gossip.directory();
    Arc::new(move |node: NodeId| -> Vec<String> {
        directory.replicas().into_iter().filter(|it| it.node_id == node).map(|it| it.raft_address).collect()
    })
}
