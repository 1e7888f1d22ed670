//! Builds the gRPC services of a replica for its ports.

use std::path::PathBuf;
use std::sync::Arc;

use crate::access::Anonymous;
use crate::config::ApiConfig;
use crate::etcd;
use crate::ports::Ports;
use crate::resources::log_files::LogStore;
use crate::services::health::ReplicaHealth;
use crate::services::{
    artifact, auth, backup, cluster, job, kv, logs, ml, node, queue, reflection, schedule, secret,
    session, task, torchft,
};
use crate::serving::forward::Forwarded;
use crate::serving::router::Router;
use crate::shared::Core;

#[derive(Debug, thiserror::Error)]
pub enum ApiError {
    #[error(
        "failed to open the directory of task logs {path}: {cause}; check that it can be written"
    )]
    Logs { path: PathBuf, cause: std::io::Error },
}

/// The services of one replica. They share one state, even if they are built for several ports.
pub struct Services {
    core: Arc<Core>,
}

impl Services {
    /// Opens the log directory. Threads start when they are needed.
    pub fn new(config: ApiConfig, ports: Arc<Ports>) -> Result<Self, ApiError> {
        let logs = LogStore::open(&config.log_dir, config.log_age_max)
            .map_err(|cause| ApiError::Logs { path: config.log_dir.clone(), cause })?;
        Ok(Self { core: Arc::new(Core::new(ports, config, logs)) })
    }

    /// Updates the gauges. Call it before the metrics are read.
    pub fn sample(&self) {
        self.core.sample();
    }

    /// Returns the services of the client port: the public methods, also under their legacy names,
    /// health and reflection.
    pub fn public(&self, anonymous: Anonymous) -> Vec<grpcio::Service> {
        let health = ReplicaHealth::new(self.core.clone()).into_service();
        vec![
            self.router(anonymous).handlers.build(),
            health,
            reflection::service(self.core.clone()),
        ]
    }

    /// Returns the services that legacy workers call on the Raft port: tasks and nodes.
    pub fn agents(&self, anonymous: Anonymous) -> Vec<grpcio::Service> {
        let router = Router::new(self.core.clone(), anonymous);
        let router = node::register(task::register(router));
        vec![router.handlers.build()]
    }

    /// Returns the handler of calls that other replicas forward to this one.
    pub fn forwarded(&self) -> Forwarded {
        Forwarded::new(logs::register_peer_reads(self.router(Anonymous::Refused)).forwardable)
    }

    fn router(&self, anonymous: Anonymous) -> Router {
        let router = auth::register(Router::new(self.core.clone(), anonymous));
        let router = node::register(task::register(router));
        let router = queue::register(schedule::register(job::register(ml::register(router))));
        let router = etcd::register(session::register(kv::register(router)));
        let router = secret::register(torchft::register(router));
        backup::register(cluster::register(artifact::register(router)))
    }
}
