//! The nodes that a job avoids. `black_holes` adds those of single tasks, and a gang adds the node
//! of the member that has caused its failure.

use raftgrid_proto::v1::{BlackHole, JobRow, TaskRow};

use crate::error::Fault;
use crate::limits::{AVOIDED_MS, QUARANTINED_NODES_MAX};
use crate::machine::Machine;
use crate::tables::JobTable;
use crate::versions::QUICK_RESTARTS;

/// Lets a gang avoid the node of this member's newest attempt.
pub(super) fn blame_member(machine: &mut Machine<'_>, member: &TaskRow) -> Result<(), Fault> {
    let is_known = member.gang.is_some() && machine.has_version(QUICK_RESTARTS);
    let Some(attempt) = member.attempts.last().filter(|_| is_known) else { return Ok(()) };
    let mut job = JobTable::get(machine, member.job_sequence)?;
    let mut hole = take(&mut job, &attempt.node_id).unwrap_or_default();
    hole.node_id.clone_from(&attempt.node_id);
    hole.failures = hole.failures.saturating_add(1);
    hole.barred_until_ms = machine.now_ms().saturating_add(AVOIDED_MS);
    put(machine, job, hole);
    Ok(())
}

pub(super) fn put(machine: &mut Machine<'_>, mut job: JobRow, hole: BlackHole) {
    if job.black_holes.len() >= QUARANTINED_NODES_MAX {
        job.black_holes.remove(0);
    }
    job.black_holes.push(hole);
    JobTable::put(machine, job);
}

pub(super) fn take(job: &mut JobRow, node_id: &str) -> Option<BlackHole> {
    let at = job.black_holes.iter().position(|hole| hole.node_id == node_id)?;
    Some(job.black_holes.remove(at))
}
