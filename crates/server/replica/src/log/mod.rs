//! The way into and out of the Raft log: proposals, reads, the state machine and the change feed.

pub(crate) mod change_feed;
pub(crate) mod cluster_time;
pub(crate) mod disk_monitor;
pub(crate) mod disk_space;
pub(crate) mod proposals;
pub(crate) mod quota;
pub(crate) mod read_lease;
pub(crate) mod reads;
pub(crate) mod recent_events;
pub(crate) mod staleness;
pub(crate) mod state_machine;
pub(crate) mod version_upgrade;
pub(crate) mod views;
pub(crate) mod waits;
pub(crate) mod watch_index;
pub(crate) mod watch_set;
