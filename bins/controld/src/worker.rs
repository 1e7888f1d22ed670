//! Starts the worker of `controld --with-worker`.

use anyhow::{Context, Result};
use raftgrid_replica_settings::EmbeddedWorker;
use raftgrid_worker::{look_at_gpus, look_at_python, watch_notices};
use raftgrid_worker_rpc::{Access, Handle, run_worker};
use slog::{Logger, warn};

/// Probes the Python interpreter and the GPUs of this machine.
pub(crate) fn probe(mut worker: EmbeddedWorker, logger: &Logger) -> Result<EmbeddedWorker> {
    let chosen = worker.is_python_chosen.then_some("python =");
    look_at_python(&mut worker.config, chosen, logger).map_err(anyhow::Error::msg)?;
    look_at_gpus(&mut worker.config, logger)?;
    Ok(worker)
}

/// Call it after the replica has started. Doesn't wait for a quorum.
pub(crate) fn start(mut worker: EmbeddedWorker, logger: &Logger) -> Result<Handle> {
    for key in &worker.ignored_keys {
        warn!(logger, "ignoring a key of --worker-config that only workerd uses"; "key" => key);
    }
    watch_notices(&mut worker.config, logger).context("failed to watch for notices")?;
    Access::read(&worker.config, &worker.access, logger)
        .and_then(|access| run_worker(worker.config, access, logger))
        .context("failed to start the worker inside this replica")
}
