//! The numbers of the tables. They are on disk, so they never change. Numbers in keys and values
//! are big-endian.

/// The embedder's key → its value.
pub(crate) const VALUES: u8 = 1;
/// Replica id → the lowest `CallId` of its commands that may still be applied.
pub(crate) const FLOORS: u8 = 2;
/// (replica id, `CallId`) → the reply to a command that was applied.
pub(crate) const REPLIES: u8 = 3;
/// Replica id → the address with which it was added, or nothing after it was removed.
pub(crate) const MEMBERS: u8 = 4;
/// Replica id → the id of the data directory with which it became a voter.
pub(crate) const STORES: u8 = 5;
/// One row: cluster time, and the time before which no timer is due, in milliseconds.
pub(crate) const TIME: u8 = 6;
/// (deadline, name of a timer) → nothing.
pub(crate) const TIMERS: u8 = 7;
/// Name of a timer → its deadline.
pub(crate) const TIMER_DEADLINES: u8 = 8;
/// One row: ranges of `VALUES` that are empty, as CBOR.
pub(crate) const GAPS: u8 = 9;
