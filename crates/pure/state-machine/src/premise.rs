//! Premises: what a proposer saw when it decided on a command.
//!
//! A proposer reads rows that may be old, and other commands can enter the log before its own. So
//! its command carries premises, and the state machine refuses it if one of them no longer holds.
//!
//! The premise of a task or node leaves out what users can change at any rate, such as a priority.
//! Otherwise a user could keep the leader from ending a lease.

use raftgrid_base::mutant;
use raftgrid_proto::v1::{Command, JobRow, NodeRow, Outcome, Premise, PremiseKind, TaskRow};

use crate::error::Fault;
use crate::read;
use crate::reply::refuse;
use crate::rows::{Rows, RowsError};

fn premise<const N: usize>(kind: PremiseKind, id: u64, facts: Option<[u64; N]>) -> Premise {
    Premise { kind, id, facts: facts.map_or_else(Vec::new, Vec::from), ..Premise::default() }
}

/// The task is in the same phase of the same attempt. Here and below, `None` is a missing row.
pub fn task(sequence: u64, row: Option<&TaskRow>) -> Premise {
    let facts = row.map(TaskRow::get_task).map(|task| [task.phase as u64, task.lease_epoch]);
    premise(PremiseKind::PREMISE_TASK, sequence, facts)
}

/// The job's row is unchanged. Each gradient changes it, and so does the end of each task.
pub fn job(sequence: u64, row: Option<&JobRow>) -> Premise {
    premise(PremiseKind::PREMISE_JOB, sequence, row.map(|row| [row.get_job().revision]))
}

/// The job is in the same phase. Another job with its name doesn't count.
pub fn job_phase(sequence: u64, row: Option<&JobRow>) -> Premise {
    premise(PremiseKind::PREMISE_JOB_PHASE, sequence, row.map(|row| [row.get_job().phase as u64]))
}

/// The node has the same process, status and eligibility. Its load and its tasks may change.
pub fn node(node_id: &str, row: Option<&NodeRow>) -> Premise {
    let facts = row
        .map(NodeRow::get_node)
        .map(|node| [node.incarnation, node.status as u64, node.eligibility as u64, node.maintenance_until_ms]);
    Premise { node_id: node_id.to_owned(), ..premise(PremiseKind::PREMISE_NODE, 0, facts) }
}

/// The artifact's row is unchanged. The revision of an upload that has only begun is its id.
pub fn artifact(artifact_id: u64, revision: Option<u64>) -> Premise {
    premise(PremiseKind::PREMISE_ARTIFACT, artifact_id, revision.map(|revision| [revision]))
}

/// The artifact has the same generation of files. Its names may change.
pub fn artifact_files(artifact_id: u64, generation: Option<u64>) -> Premise {
    premise(PremiseKind::PREMISE_ARTIFACT_FILES, artifact_id, generation.map(|generation| [generation]))
}

/// The replica has a row, or it has none.
pub fn member(node_id: u64, is_recorded: bool) -> Premise {
    premise(PremiseKind::PREMISE_MEMBER, node_id, is_recorded.then_some([1]))
}

/// The lease of keys was granted at this position. A later lease with its id doesn't count.
pub fn kv_lease(lease: i64, granted: Option<u64>) -> Premise {
    premise(PremiseKind::PREMISE_KV_LEASE, lease as u64, granted.map(|granted| [granted]))
}

/// Returns the premise of the same kind that holds now.
fn current(rows: &dyn Rows, seen: &Premise) -> Result<Premise, RowsError> {
    let id = seen.id;
    Ok(match seen.kind {
        PremiseKind::PREMISE_TASK => task(id, read::task(rows, id)?.as_ref()),
        PremiseKind::PREMISE_JOB => job(id, read::job(rows, id)?.as_ref()),
        PremiseKind::PREMISE_JOB_PHASE => job_phase(id, read::job(rows, id)?.as_ref()),
        PremiseKind::PREMISE_NODE => node(&seen.node_id, read::node(rows, &seen.node_id)?.as_ref()),
        PremiseKind::PREMISE_ARTIFACT => artifact(id, read::artifact(rows, id)?.map(|row| row.revision)),
        PremiseKind::PREMISE_ARTIFACT_FILES => artifact_files(id, read::artifact(rows, id)?.map(|row| row.generation)),
        PremiseKind::PREMISE_MEMBER => member(id, read::member(rows, id)?.is_some()),
        PremiseKind::PREMISE_KV_LEASE => kv_lease(id as i64, read::kv_lease(rows, id as i64)?.map(|row| row.granted)),
    })
}

fn describe(premise: &Premise) -> String {
    let id = premise.id;
    match premise.kind {
        PremiseKind::PREMISE_TASK => format!("task number {id}"),
        PremiseKind::PREMISE_JOB | PremiseKind::PREMISE_JOB_PHASE => format!("job number {id}"),
        PremiseKind::PREMISE_NODE => format!("node {}", premise.node_id),
        PremiseKind::PREMISE_ARTIFACT | PremiseKind::PREMISE_ARTIFACT_FILES => format!("artifact {id}"),
        PremiseKind::PREMISE_MEMBER => format!("replica {id}"),
        PremiseKind::PREMISE_KV_LEASE => format!("lease {id:x}"),
    }
}

/// Refuses a command if one of its premises no longer holds.
pub(crate) fn check(rows: &dyn Rows, command: &Command) -> Result<(), Fault> {
    for seen in &command.premises {
        if current(rows, seen)?.facts != seen.facts && !is_ignored_by_mutant(command) {
            let why = format!("{} has changed since the command was decided", describe(seen));
            return Err(refuse(Outcome::STALE, why));
        }
    }
    Ok(())
}

fn is_ignored_by_mutant(command: &Command) -> bool {
    (command.has_expire_lease() && (mutant::on("expiry_of_any_lease") || mutant::on("expiry_after_start")))
        || (command.has_delete_artifact() && mutant::on("expiry_after_commit"))
        || (command.has_cancel_task() && mutant::on("confirmation_after_report"))
}
