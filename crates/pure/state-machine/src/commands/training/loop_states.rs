//! The state of a script's loop, which shard 0 sends with its gradient (decision 0071).
//!
//! Its large values are artifacts. A step needs those of the round before it, so they stay as long
//! as the step's model.

use raftgrid_proto::limits::{LOOP_ARTIFACTS_MAX, LOOP_STATE_BYTES_MAX};
use raftgrid_proto::v1::{CommitGradient, ContributionRow, GradientDescription};

use crate::error::Fault;
use crate::reply::invalid;
use crate::text_limits::check_bytes;

pub(super) fn check(command: &CommitGradient) -> Result<(), Fault> {
    let Some(state) = command.get_description().loop_state.as_ref() else { return Ok(()) };
    if command.shard != 0 {
        return Err(invalid("loop_state", "must be unset, except for shard 0"));
    }
    if artifacts(command.get_description()).count() > LOOP_ARTIFACTS_MAX {
        return Err(invalid(
            "loop_state.artifacts",
            format!("must be at most {LOOP_ARTIFACTS_MAX}"),
        ));
    }
    check_bytes("loop_state.artifacts", state.artifacts.len(), LOOP_STATE_BYTES_MAX)?;
    check_bytes("loop_state.data", state.data.len(), LOOP_STATE_BYTES_MAX)
}

/// Returns the artifacts of a contribution's loop state that `other` doesn't name.
pub(super) fn only_of<'a>(row: &'a ContributionRow, other: &ContributionRow) -> Vec<&'a str> {
    artifacts(row.get_description())
        .filter(|id| artifacts(other.get_description()).all(|it| it != *id))
        .collect()
}

pub(super) fn artifacts(description: &GradientDescription) -> impl Iterator<Item = &str> {
    description.get_loop_state().artifacts.split_whitespace()
}
