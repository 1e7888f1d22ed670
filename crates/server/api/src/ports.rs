//! The parts of the replica that the services call.

use std::sync::Arc;

use raftgrid_replica::ports::{Cluster, Commands, DataPlane, Leader, Peers, Reads};

pub struct Ports {
    pub commands: Arc<dyn Commands>,
    pub reads: Arc<dyn Reads>,
    pub leader: Arc<dyn Leader>,
    pub bytes: Arc<dyn DataPlane>,
    pub peers: Arc<dyn Peers>,
    pub cluster: Arc<dyn Cluster>,
}
