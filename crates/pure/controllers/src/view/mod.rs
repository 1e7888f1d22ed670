//! The leader's in-memory copy of the rows it needs: open tasks, nodes, live jobs with their newest
//! rounds, and artifacts that may have to be deleted.
//!
//! `View::apply` takes both the rows of the initial snapshot and all later changes. This module
//! makes no decisions and has no clock.

mod cluster;
mod job;
mod round;
mod touched;

use protobuf::Message;
use raftgrid_state_machine::RowsError;

pub(crate) use cluster::{Avoided, Removal, View};
pub(crate) use job::JobView;
pub(crate) use round::RoundView;
pub(crate) use touched::{Ended, Touched};

/// Reads the big-endian number at byte `at` of a key.
pub(crate) fn number(key: &[u8], at: usize) -> Result<u64, RowsError> {
    let bytes = key.get(at..at + 8).and_then(|bytes| bytes.try_into().ok());
    bytes
        .map(u64::from_be_bytes)
        .ok_or_else(|| RowsError(format!("a row key of {} bytes is too short", key.len())))
}

pub(crate) fn decode<M: Message>(value: Option<&[u8]>) -> Result<Option<M>, RowsError> {
    match value {
        None => Ok(None),
        Some(bytes) => M::parse_from_bytes(bytes).map(Some).map_err(|error| {
            RowsError(format!("cannot decode a {}: {error}", M::descriptor_static().name()))
        }),
    }
}
