//! Views of the state tables, for everything that reads rows.

use std::sync::Arc;

use raftgrid_state_machine::Rows;

/// Returns the position after all commands of an entry.
pub(crate) fn end_of_entry(index: u64) -> u64 {
    (index << 16) | 0xffff
}

/// Cheap to call.
pub(crate) trait Views: Send + Sync {
    /// Returns the current rows, and a position up to which they contain all changes.
    fn view(&self) -> (Arc<dyn Rows + Send + Sync>, u64);
}
