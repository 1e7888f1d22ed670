//! `--check-config`: the checks of a start that only read. They also work beside a running replica.

use std::collections::HashSet;

use anyhow::{ensure, Result};
use raftgrid_config::{paths, Settings};
use raftgrid_store::{BootMode, Store};
use raftgrid_store_rocks::RocksDisk;

use crate::gossip;
use crate::plan::{resolves, Plan};
use crate::worker::WorkerPlan;

/// Returns the first problem that would end a start with this plan.
pub(crate) fn check(settings: &Settings, plan: &Plan, worker: Option<WorkerPlan>) -> Result<()> {
    let logger = raftgrid_telemetry::silent();
    paths::check_file(settings, "log")?;
    if let Some(worker) = worker {
        worker.ready(&logger)?.check()?;
    }
    if let Some(tls) = &plan.tls {
        tls.load(&logger)?;
    }
    paths::check_directory(settings, "data_dir")?;
    let stored = if plan.lacks_cluster_id { gossip::stored_cluster_id(plan)? } else { None };
    let boot = stored.map_or_else(|| plan.boot.clone(), |cluster_id| BootMode::Join { cluster_id, node_id: plan.node });
    Store::check(&RocksDisk::new(), &plan.data_dir, &boot)?;
    if let Some(config) = &plan.gossip {
        config.check()?;
    }
    for address in
        [&plan.raft_addr, &plan.client_addr].into_iter().chain(&plan.access.plain_addr).chain(&plan.http.address)
    {
        ensure!(resolves(address), "can't listen on {address}, because the name of the host can't be resolved");
    }
    // Without its default HTTP port a replica still starts. Port 0 is a free port each time.
    let http = plan.http.address.as_ref().filter(|_| plan.http.required);
    let mut used = HashSet::new();
    for address in [&plan.raft_addr, &plan.client_addr].into_iter().chain(&plan.access.plain_addr).chain(http) {
        ensure!(
            address.ends_with(":0") || used.insert(address),
            "can't listen twice on {address}; give --client-addr, --raft-addr and --http-addr different ports"
        );
    }
    Ok(())
}
