//! Checks the state tables: they are equal on all replicas at the same index, they satisfy the
//! state machine's invariants, and cluster time never falls.

use std::collections::BTreeMap;

use raftgrid_controllers::START_TIMEOUT_PASSED;
use raftgrid_proto::v1::TaskStatus;
use raftgrid_raft_driver::{Index, NodeId};
use raftgrid_state_machine::{Rows, RowsError, check_invariants, views};

use crate::check::violation::Violation;

/// Digest and cluster time of the state tables at each index, as first seen.
#[derive(Debug, Default)]
pub struct States {
    digests: BTreeMap<Index, Vec<u8>>,
    times: BTreeMap<Index, u64>,
}

impl States {
    /// Checks the tables of `node` at the index `applied`.
    pub fn check_tables(
        &mut self,
        node: NodeId,
        applied: Index,
        rows: &dyn Rows,
    ) -> Result<(), Violation> {
        let digest = views::digest(rows)?;
        let first = self.digests.entry(applied).or_insert_with(|| digest.clone());
        if *first != digest {
            return Err(Violation(format!(
                "10: at index {applied}, the state of node {node} differs from that of another node"
            )));
        }
        let time = views::meta(rows)?.cluster_time_ms;
        self.times.entry(applied).or_insert(time);
        let before = self.times.range(..applied).next_back().map_or(0, |(_, time)| *time);
        if time < before {
            return Err(Violation(format!(
                "12: cluster time fell from {before} to {time} at index {applied}"
            )));
        }
        Ok(())
    }

    /// Returns the invariants that `rows` violate.
    pub fn invariants(node: NodeId, rows: &dyn Rows) -> Vec<String> {
        let result = check_invariants(rows).and_then(|mut broken| {
            broken.extend(ended_by_old_leases(rows)?);
            broken.extend(timed_out_after_start(rows)?);
            Ok(broken)
        });
        match result {
            Ok(broken) => broken.into_iter().map(|line| format!("node {node}: {line}")).collect(),
            Err(error) => vec![format!("node {node}: {error}")],
        }
    }
}

/// Returns the tasks that were ended by the report of an older lease.
fn ended_by_old_leases(rows: &dyn Rows) -> Result<Vec<String>, RowsError> {
    let mut broken = Vec::new();
    views::task_rows(rows, TaskStatus::COMPLETED, |row| {
        let task = row.get_task();
        let epoch = row.get_last_report().epoch;
        if epoch != task.lease_epoch {
            broken.push(format!(
                "1: {} was ended by lease {epoch}, but it had lease {}",
                task.task_id, task.lease_epoch
            ));
        }
        true
    })?;
    Ok(broken)
}

/// Returns the attempts of ended tasks that had started and were still ended by `start_timeout`.
fn timed_out_after_start(rows: &dyn Rows) -> Result<Vec<String>, RowsError> {
    let mut broken = Vec::new();
    for status in [TaskStatus::COMPLETED, TaskStatus::FAILED] {
        views::task_rows(rows, status, |row| {
            for record in row.get_attempts() {
                if record.started_ms != 0 && record.reason.contains(START_TIMEOUT_PASSED) {
                    let task = &row.get_task().task_id;
                    let attempt = record.attempt;
                    broken.push(format!(
                        "attempt {attempt} of {task} had started, but its start_timeout ended it"
                    ));
                }
            }
            true
        })?;
    }
    Ok(broken)
}
