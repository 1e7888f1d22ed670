//! Starts a worker with its directory, control plane, task API and executor, for workerd and
//! `controld --with-worker`.

use std::net::IpAddr;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use grpcio::Environment;
use raftgrid_client::WORKER_IDENTITY_FILE;
use raftgrid_rpc::route::{default_ip, local_ip_for_any};
use raftgrid_worker::files::model_cache::Models;
use raftgrid_worker::peers::PeerNetwork;
use raftgrid_worker::{
    ControlPlane, HostError, Monitor, TaskTable, Worker, WorkerConfig, WorkerDir, WorkerEnd,
};
use slog::{Logger, info, o};

use crate::access::Access;
use crate::control_plane::GrpcControlPlane;
use crate::discovery::Discovery;
use crate::enrolment::Enrolment;
use crate::error::RunError;
use crate::limits::DRAIN_POLL_INTERVAL;
use crate::parts::Parts;
use crate::service::TaskApiServer;
use crate::slice_port::SliceServer;
use crate::slices::GrpcSliceClient;

/// What drains a worker.
pub struct DrainTriggers<'a> {
    /// When it is set, running tasks may continue for `wait`.
    pub asked: &'a AtomicBool,
    pub wait: Duration,
    /// Once it exists, the machine is about to disappear. So the worker doesn't wait for tasks.
    pub notice_file: Option<&'a Path>,
}

/// A running worker. Dropping it drains the worker and waits for its end.
pub struct Handle {
    worker: Worker,
    _task_api: TaskApiServer,
}

impl Handle {
    /// Drains the worker: it takes no new tasks and returns the running ones. Doesn't wait.
    pub fn drain(&self) {
        self.worker.drain();
    }

    /// Like `drain`, but running tasks may continue for `wait`.
    pub fn leave(&self, wait: Duration) {
        self.worker.leave(wait);
    }

    pub fn monitor(&self) -> Arc<Monitor> {
        self.worker.monitor()
    }

    pub fn is_finished(&self) -> bool {
        self.worker.is_finished()
    }

    /// Waits for the worker's end, and drains it when a trigger fires. Calls `tick` before each
    /// check.
    pub fn supervise(
        self,
        triggers: &DrainTriggers<'_>,
        logger: &Logger,
        mut tick: impl FnMut(),
    ) -> WorkerEnd {
        let mut leaving = false;
        let mut draining = false;
        while !self.is_finished() {
            tick();
            if !draining && triggers.notice_file.is_some_and(Path::exists) {
                draining = true;
                info!(logger, "draining"; "by_notice" => true);
                self.drain();
            }
            if triggers.asked.load(Ordering::SeqCst) && !leaving && !draining {
                leaving = true;
                info!(logger, "draining"; "wait_ms" => triggers.wait.as_millis() as u64);
                self.leave(triggers.wait);
            }
            std::thread::sleep(DRAIN_POLL_INTERVAL);
        }
        self.join()
    }

    /// Waits for the worker's end. The task API runs until then.
    pub fn join(self) -> WorkerEnd {
        self.worker.join()
    }
}

/// Makes the checks of a start that need neither the worker's directory nor a port.
pub fn check_worker(config: &WorkerConfig) -> Result<(), RunError> {
    if !config.shim.is_file() {
        return Err(RunError::Shim(config.shim.clone()));
    }
    let missing = config.mounts.iter().find(|folder| !std::path::Path::new(folder).exists());
    missing.map_or(Ok(()), |folder| Err(RunError::Mount(folder.clone())))
}

/// Returns the IP that leads to the replicas. Behind a proxy there is none, and the host's name
/// must do.
fn own_address(endpoints: &[String]) -> String {
    let host_name = || rustix::system::uname().nodename().to_string_lossy().into_owned();
    // A replica on this machine, or a tunnel, says nothing about the way from other workers.
    let outside = |ip: IpAddr| if ip.is_loopback() { default_ip().unwrap_or(ip) } else { ip };
    local_ip_for_any(endpoints).map_or_else(host_name, |ip| outside(ip).to_string())
}

/// Starts a worker with its own gRPC environment. `config.shim` is the path of workerd. Doesn't
/// wait for the cluster.
pub fn run_worker(
    config: WorkerConfig,
    access: Access,
    logger: &Logger,
) -> Result<Handle, RunError> {
    run_worker_in(&raftgrid_rpc::environment("worker"), config, access, logger)
}

/// Starts a worker in an existing gRPC environment.
pub fn run_worker_in(
    env: &Arc<Environment>,
    mut config: WorkerConfig,
    access: Access,
    logger: &Logger,
) -> Result<Handle, RunError> {
    config.node_id = access.node_id.clone();
    config.endpoints = access.endpoints.clone();
    check_worker(&config)?;
    if config.address.is_empty() {
        config.address = own_address(&config.endpoints);
    }
    let dir = WorkerDir::take(&config.dir, logger)?;
    let io_error = |cause| HostError::Io { dir: config.dir.clone(), cause };
    let client_config = access.client_config();
    let discovery = access.hints.clone().map(|hints| Discovery::new(hints, env.clone()));
    let enrolment =
        Enrolment::open(access, dir.join(WORKER_IDENTITY_FILE), logger).map_err(io_error)?;
    let control_plane: Arc<dyn ControlPlane> =
        Arc::new(GrpcControlPlane::new(&client_config, enrolment, discovery, env)?);
    let table = TaskTable::new();
    let others = Arc::new(GrpcSliceClient::default());
    let parts = Parts {
        control_plane: control_plane.clone(),
        table: table.clone(),
        models: Arc::new(
            Models::new(dir.join("models"), others.clone(), logger.clone()).map_err(io_error)?,
        ),
        slices: Arc::new(SliceServer::new(
            config.slice_address,
            config.endpoints.clone(),
            table.clone(),
            others,
        )),
        logger: logger.new(o!("part" => "task-api")),
    };
    let network: Arc<dyn PeerNetwork> = parts.slices.clone();
    table.shelves.connect(Arc::downgrade(&network));
    let task_api = TaskApiServer::start(env, &dir.join(""), parts)?;
    let worker = Worker::start(config, dir, task_api.address(), control_plane, table, logger)?;
    Ok(Handle { worker, _task_api: task_api })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_worker_with_a_missing_mount_does_not_start() {
        let mounts = ["/", "/no/such/folder"].map(str::to_owned).into();
        let config = WorkerConfig { mounts, ..WorkerConfig::new("a", "a", "/bin/sh") };
        assert!(matches!(
            check_worker(&config),
            Err(RunError::Mount(folder)) if folder == "/no/such/folder"
        ));
    }
}
