//! Gossip of this replica. It finds the addresses of other replicas, and the id of a cluster to join.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use raftgrid_config::Settings;
use raftgrid_gossip::{Config, Gossip, Replica, Role};
use raftgrid_peer_rpc::Hints;
use raftgrid_raft_driver::NodeId;
use raftgrid_store::{BootMode, Store};
use raftgrid_store_rocks::RocksDisk;
use slog::{info, warn, Logger};

use crate::addresses::{with_port, RAFT_PORT};
use crate::plan::Plan;

/// How often a joining replica looks whether gossip has found its cluster.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Returns `None` if gossip is off.
pub(crate) fn plan(settings: &Settings, raft_addr: &str, cluster_name: &str) -> Option<Config> {
    let given = |key: &str| settings.get(key).filter(|text| !text.is_empty());
    let seeds: Vec<String> = settings.list("gossip_seeds").into_iter().map(|seed| with_port(seed, RAFT_PORT)).collect();
    let listen = given("gossip_addr");
    (listen.is_some() || !seeds.is_empty()).then(|| Config {
        listen: Some(with_port(listen.unwrap_or(raft_addr), RAFT_PORT)),
        seeds,
        key_file: given("gossip_key_file").map(PathBuf::from),
        cluster_name: cluster_name.to_owned(),
    })
}

/// Returns the cluster id of the data directory, if it has one.
pub(crate) fn stored_cluster_id(plan: &Plan) -> Result<Option<String>> {
    Ok(Store::identity(&RocksDisk::new(), &plan.data_dir)?.map(|identity| identity.cluster_id))
}

/// Starts gossip if it is on. If the plan has no cluster id, this waits for one and sets it.
pub(crate) fn start(plan: &mut Plan, logger: &Logger) -> Result<Option<Gossip>> {
    let Some(config) = plan.gossip.clone() else { return Ok(None) };
    let (BootMode::Bootstrap { cluster_id: planned, .. } | BootMode::Join { cluster_id: planned, .. }) = &plan.boot;
    let cluster_id = match stored_cluster_id(plan)? {
        Some(stored) => stored,
        None if plan.lacks_cluster_id => find_cluster_id(plan, &config, logger)?,
        None => planned.clone(),
    };
    if plan.lacks_cluster_id {
        plan.boot = BootMode::Join { cluster_id: cluster_id.clone(), node_id: plan.node };
    }
    Ok(Some(announce(plan, &config, cluster_id, logger)?))
}

fn announce(plan: &Plan, config: &Config, cluster_id: String, logger: &Logger) -> Result<Gossip> {
    let (raft_address, client_address) = (plan.advertised_raft.clone(), plan.advertised_client.clone());
    let own = Replica { node_id: plan.node, cluster_id, raft_address, client_address };
    Ok(Gossip::start(config, Role::Replica(own), &plan.driver.metrics, logger)?)
}

/// Waits until the replicas that gossip has found name one cluster. A false id does no harm: the
/// real cluster then refuses this replica, which has no data and no vote.
fn find_cluster_id(plan: &Plan, config: &Config, logger: &Logger) -> Result<String> {
    let gossip = announce(plan, config, String::new(), logger)?;
    info!(logger, "waiting until gossip finds the cluster to join");
    let mut warned = false;
    loop {
        std::thread::sleep(POLL_INTERVAL);
        let ids = gossip.directory().replicas().into_iter().map(|replica| replica.cluster_id);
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
