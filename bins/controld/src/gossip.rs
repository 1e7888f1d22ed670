//! Gossip of this replica. It finds the addresses of other replicas, and the id of a cluster to
//! join.

use std::sync::Arc;

use anyhow::Result;
use raftgrid_gossip::{Config, Gossip, Replica, Role};
use raftgrid_raft_driver::NodeId;
use raftgrid_replica_settings::StartupConfig;
use raftgrid_store::{BootMode, Store};
use raftgrid_store_rocks::RocksDisk;
use raftgrid_transport::Hints;
use slog::Logger;

/// Returns the cluster id of the data directory, if it has one.
pub(crate) fn stored_cluster_id(config: &StartupConfig) -> Result<Option<String>> {
    Ok(Store::identity(&RocksDisk::new(), &config.data_dir)?.map(|identity| identity.cluster_id))
}

/// Starts gossip if it is on. If the configuration has no cluster id, this waits for one and sets
/// it.
pub(crate) fn start(config: &mut StartupConfig, logger: &Logger) -> Result<Option<Gossip>> {
    let Some(gossip) = config.gossip.clone() else { return Ok(None) };
    let (BootMode::Bootstrap { cluster_id: configured, .. }
    | BootMode::Join { cluster_id: configured, .. }) = &config.membership.boot;
    let cluster_id = match stored_cluster_id(config)? {
        Some(stored) => stored,
        None if config.membership.lacks_cluster_id => {
            announce(config, &gossip, String::new(), logger)?.wait_for_cluster_id(logger)
        }
        None => configured.clone(),
    };
    if config.membership.lacks_cluster_id {
        config.membership.boot =
            BootMode::Join { cluster_id: cluster_id.clone(), node_id: config.membership.node };
    }
    Ok(Some(announce(config, &gossip, cluster_id, logger)?))
}

fn announce(
    config: &StartupConfig,
    gossip: &Config,
    cluster_id: String,
    logger: &Logger,
) -> Result<Gossip> {
    let raft_address = config.membership.advertised_raft.clone();
    let client_address = config.membership.advertised_client.clone();
    let own = Replica { node_id: config.membership.node, cluster_id, raft_address, client_address };
    Ok(Gossip::start(gossip, Role::Replica(own), &config.driver.metrics, logger)?)
}

/// Returns the Raft addresses that gossip has for a replica.
pub(crate) fn hints(gossip: &Gossip) -> Hints {
    let directory = gossip.directory();
    Arc::new(move |node: NodeId| -> Vec<String> {
        directory
            .replicas()
            .into_iter()
            .filter(|it| it.node_id == node)
            .map(|it| it.raft_address)
            .collect()
    })
}
