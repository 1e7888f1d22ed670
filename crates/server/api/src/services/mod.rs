//! The handlers of raftgrid's own services, one file for each service.

pub(crate) mod artifact;
pub(crate) mod auth;
pub(crate) mod backup;
pub(crate) mod cluster;
pub(crate) mod file_owners;
pub(crate) mod health;
pub(crate) mod job;
mod job_file;
pub(crate) mod kv;
pub(crate) mod logs;
pub(crate) mod ml;
pub(crate) mod node;
pub(crate) mod queue;
pub(crate) mod reflection;
pub(crate) mod schedule;
pub(crate) mod secret;
pub(crate) mod session;
pub(crate) mod task;
pub(crate) mod torchft;
pub(crate) mod tree;
pub(crate) mod watch;
