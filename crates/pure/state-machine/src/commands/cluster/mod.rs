//! Commands for the replicas and nodes of the cluster, and for its version.

mod first_gpus;
pub(crate) mod gpu_health;
pub(crate) mod maintenance;
pub(crate) mod members;
pub(crate) mod nodes;
pub(crate) mod suspicion;
pub(crate) mod version;
