//! What all calls share: threads, memory, open uploads and logs. Each has a limit.

pub(crate) mod batcher;
pub(crate) mod budget;
pub(crate) mod connections;
pub(crate) mod lighthouses;
pub(crate) mod pool;
pub(crate) mod resumable_uploads;
pub(crate) mod stalls;
pub(crate) mod waiters;
