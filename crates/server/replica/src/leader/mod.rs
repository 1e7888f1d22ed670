//! The work of the leader: the control loop, and polls of workers for tasks and shards.

pub(crate) mod backoff;
pub(crate) mod control_loop;
pub(crate) mod explain;
mod heartbeats;
pub(crate) mod in_flight;
pub(crate) mod inbox;
pub(crate) mod questions;
#[cfg(test)]
mod renewals;
pub(crate) mod shard_polls;
pub(crate) mod task_polls;
