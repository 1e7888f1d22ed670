//! `--check-config`: the checks of a start that only read. They also work beside a running replica.

use std::collections::HashSet;
use std::net::ToSocketAddrs;

use anyhow::{Result, ensure};
use raftgrid_client::ClientConfig;
use raftgrid_config::{Settings, origin, paths};
use raftgrid_replica_settings::{ControldSettings, EmbeddedWorker, StartupConfig};
use raftgrid_store::{BootMode, Store};
use raftgrid_store_rocks::RocksDisk;
use raftgrid_worker_rpc::check_worker;

use crate::{access, gossip, tls, worker};

/// Returns the first problem that would end a start with this configuration.
pub(crate) fn check(
    settings: &Settings<ControldSettings>,
    config: &StartupConfig,
    worker: Option<EmbeddedWorker>,
) -> Result<()> {
    let logger = raftgrid_telemetry::silent();
    paths::check_file(origin!(settings.log.log))?;
    access::secrets_key(config)?;
    if let Some(worker) = worker {
        let worker = worker::probe(worker, &logger)?;
        // The replica writes the join file when it starts.
        ClientConfig::new(&worker.access.endpoints).check_endpoints()?;
        check_worker(&worker.config)?;
    }
    tls::load(config, &logger)?;
    paths::check_directory(origin!(settings.data_dir))?;
    let own = &config.membership;
    let stored = if own.lacks_cluster_id { gossip::stored_cluster_id(config)? } else { None };
    let boot = stored.map_or_else(
        || own.boot.clone(),
        |cluster_id| BootMode::Join { cluster_id, node_id: own.node },
    );
    Store::check(&RocksDisk::new(), &config.data_dir, &boot)?;
    if let Some(gossip) = &config.gossip {
        gossip.check()?;
    }
    let grpc =
        [&config.raft_addr, &config.client_addr].into_iter().chain(&config.access.plain_addr);
    let http = config.http.iter().map(|port| (&port.address, port.required));
    let mut used = HashSet::new();
    for (address, required) in grpc.map(|address| (address, true)).chain(http) {
        ensure!(
            resolves(address),
            "can't listen on {address}, because the name of the host can't be resolved"
        );
        // Without its default HTTP port a replica still starts. Port 0 is a free port each time.
        ensure!(
            !required || address.ends_with(":0") || used.insert(address),
            "can't listen twice on {address}; give --client-addr, --raft-addr and --http-addr \
             different ports"
        );
    }
    Ok(())
}

/// Whether an address can be resolved now.
pub(crate) fn resolves(address: &str) -> bool {
    address.to_socket_addrs().is_ok_and(|mut found| found.next().is_some())
}
