//! Gossip of this worker. It finds the client addresses of replicas.

use std::path::PathBuf;
use std::sync::Arc;

use raftgrid_config::Settings;
use raftgrid_gossip::{Config, Gossip};
use raftgrid_worker_rpc::{Access, Hints};

/// The default of `controld`.
const CLUSTER_NAME: &str = "raftgrid";

/// Returns `None` if gossip is off.
pub(crate) fn plan(settings: &Settings, access: &Access) -> Option<Config> {
    let given = |key: &str| settings.get(key).filter(|text| !text.is_empty());
    let seeds: Vec<String> = settings.list("gossip_seeds").into_iter().map(str::to_owned).collect();
    let listen = given("gossip_addr").map(str::to_owned);
    (listen.is_some() || !seeds.is_empty()).then(|| Config {
        listen,
        seeds,
        key_file: given("gossip_key_file").map(PathBuf::from),
        cluster_name: given("cluster_name").or(access.cluster_name().as_deref()).unwrap_or(CLUSTER_NAME).to_owned(),
    })
}

pub(crate) fn hints(gossip: &Gossip) -> Hints {
    let directory = gossip.directory();
    Arc::new(move || -> Vec<String> { directory.replicas().into_iter().map(|it| it.client_address).collect() })
}
