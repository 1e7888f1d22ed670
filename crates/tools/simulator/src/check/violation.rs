//! The error of all checkers.

use raftgrid_state_machine::RowsError;

/// Something that can't happen in a correct system.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Violation(pub String);

impl From<RowsError> for Violation {
    fn from(error: RowsError) -> Self {
        Self(error.to_string())
    }
}
