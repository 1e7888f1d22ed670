//! Avoids a node on which everything fails, for example because a mount or a driver is broken. It
//! is always free, so it would use up the retries of all tasks.
//!
//! A failure counts against a node only when the task completes on another one. So a broken script
//! never takes a node out of service.

use std::collections::BTreeSet;

use raftgrid_proto::v1::{AttemptEnd, Eligibility, TaskRow};

use crate::error::Fault;
use crate::limits::{AVOIDED_MS, SUSPICIOUS_FAILURES_MAX};
use crate::machine::Machine;
use crate::read;
use crate::tables::NodeTable;

/// Clears the node on which the task has completed, and counts against those on which it failed.
pub(crate) fn task_completed(machine: &mut Machine<'_>, task: &TaskRow) -> Result<(), Fault> {
    let own = task.get_task().get_assigned_node_id();
    if let Some(mut row) =
        read::node(&machine.rows, own)?.filter(|row| row.get_node().suspicious_failures > 0)
    {
        row.mut_node().suspicious_failures = 0;
        NodeTable::put(machine, &row);
    }
    let has_failed = |end| {
        end == AttemptEnd::ATTEMPT_FAILED
            || (end == AttemptEnd::ATTEMPT_GIVEN_BACK && task.node_faults > 0)
    };
    // The member of a gang also fails because of the others.
    let failed = task.attempts.iter().filter(|it| has_failed(it.end) && task.gang.is_none());
    for node_id in
        failed.map(|it| it.get_node_id()).filter(|node_id| *node_id != own).collect::<BTreeSet<_>>()
    {
        let Some(mut row) = read::node(&machine.rows, node_id)? else { continue };
        let node = row.mut_node();
        node.suspicious_failures = node.suspicious_failures.saturating_add(1);
        if node.suspicious_failures >= SUSPICIOUS_FAILURES_MAX
            && node.eligibility == Eligibility::ELIGIBLE
        {
            node.eligibility = Eligibility::CORDONED;
            node.maintenance_until_ms = machine.now_ms().saturating_add(AVOIDED_MS);
        }
        NodeTable::put(machine, &row);
    }
    Ok(())
}
