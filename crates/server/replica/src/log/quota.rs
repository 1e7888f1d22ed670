//! Budgets for the bytes of artifacts: one for each replica and one for each principal.
//!
//! The state machine counts the used bytes. Each replica reports its budget (see `BudgetReporter`),
//! so that the leader knows it. The checks here are early; the state machine checks both budgets
//! again.

use std::collections::BTreeMap;

use raftgrid_state_machine::{Rows, views};

use crate::ports::CallError;

/// The settings for artifacts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ArtifactSettings {
    /// Budget of this replica for fragments. 0: no limit.
    pub bytes_max: u64,
    /// Budget of each principal for uploads to this replica. 0: no limit.
    pub principal_bytes_max: u64,
    /// Whether uploads from 128 KiB are erasure-coded. Otherwise whole copies are stored.
    pub coded: bool,
}

impl Default for ArtifactSettings {
    fn default() -> Self {
        Self { bytes_max: 0, principal_bytes_max: 0, coded: true }
    }
}

impl ArtifactSettings {
    /// Fails with `Full` if the principal has no budget for `total_bytes` more.
    pub(crate) fn check_principal(
        self,
        rows: &dyn Rows,
        principal: &str,
        total_bytes: u64,
    ) -> Result<(), CallError> {
        let limit = self.principal_bytes_max;
        if limit == 0 {
            return Ok(());
        }
        let used = views::principal_bytes(rows, principal)?;
        if used.saturating_add(total_bytes) > limit {
            let why = format!(
                "your artifacts hold {used} of {limit} bytes, and this one has {total_bytes}; \
                 delete some"
            );
            return Err(CallError::Full(why));
        }
        Ok(())
    }
}

/// Returns how many more bytes each of `nodes` may store.
pub(crate) fn bytes_left(rows: &dyn Rows, nodes: &[u64]) -> Result<BTreeMap<u64, u64>, CallError> {
    let left_on = |node: &u64| {
        let usage = views::replica_usage(rows, *node)?;
        Ok((
            *node,
            if usage.bytes_max == 0 {
                u64::MAX
            } else {
                usage.bytes_max.saturating_sub(usage.bytes)
            },
        ))
    };
    nodes.iter().map(left_on).collect()
}
