//! `--check-config`: the checks of a start that only read. They also work beside a running replica.

use anyhow::{ensure, Result};
use raftgrid_config::{paths, Settings};
use raftgrid_store::Store;
use raftgrid_store_rocks::RocksDisk;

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
    Store::check(&RocksDisk::new(), &plan.data_dir, &plan.boot)?;
    for address in [&plan.raft_addr, &plan.client_addr].into_iter().chain(&plan.http.address) {
        ensure!(resolves(address), "can't listen on {address}, because the name of the host can't be resolved");
    }
    Ok(())
}
