//! Builds the gRPC services of a replica for its ports.

use std::sync::Arc;

use crate::access::Anonymous;
use crate::config::ApiConfig;
use crate::etcd;
use crate::ports::Ports;
use crate::services::health::ReplicaHealth;
use crate::services::{
    artifact, auth, backup, cluster, job, kv, ml, node, queue, reflection, schedule, secret,
    session, task, torchft, tree,
};
use crate::serving::forward::Forwarded;
use crate::serving::router::Router;
use crate::shared::Core;

/// The services of one replica. They share one state, even if they are built for several ports.
pub struct Services {
    core: Arc<Core>,
}

impl Services {
    /// Threads start when they are needed.
    pub fn new(config: ApiConfig, ports: Arc<Ports>) -> Self {
        Self { core: Arc::new(Core::new(ports, config)) }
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
        Forwarded::new(self.router(Anonymous::Refused).forwardable)
    }

    fn router(&self, anonymous: Anonymous) -> Router {
        let router = auth::register(Router::new(self.core.clone(), anonymous));
        let router = node::register(task::register(router));
        let router = queue::register(schedule::register(job::register(ml::register(router))));
        let router = etcd::register(session::register(kv::register(router)));
        let router = secret::register(torchft::register(router));
        backup::register(cluster::register(artifact::register(tree::register(router))))
    }
}
