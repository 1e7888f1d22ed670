//! What this machine offers: processors, GPUs, cgroups, users and Python.

pub(crate) mod cgroup;
pub mod engine;
pub mod gpu_device;
pub(crate) mod gpu_health;
pub(crate) mod gpu_pool;
pub mod gpus;
pub(crate) mod group_users;
pub(crate) mod health;
pub(crate) mod interpreter;
pub(crate) mod node;
pub(crate) mod notices;
pub(crate) mod nvml;
pub(crate) mod offer;
pub(crate) mod policy;
pub(crate) mod probe;
pub(crate) mod task_user;
mod xids;
