//! Preconditions: what a proposer saw when it decided on a command.
//!
//! A proposer reads rows that may be old, and other commands can enter the log before its own. So
//! its command carries preconditions, and the state machine refuses it if one of them no longer
//! holds.
//!
//! The precondition of a task or node leaves out what users can change at any rate, such as a
//! priority. Otherwise a user could keep the leader from ending a lease.

use raftgrid_base::mutant;
use raftgrid_proto::v1::{
    Command, JobRow, NodeRow, Outcome, Precondition, PreconditionKind, TaskRow,
};

use crate::error::Fault;
use crate::read;
use crate::reply::refuse;
use crate::rows::{Rows, RowsError};

fn precondition<const N: usize>(
    kind: PreconditionKind,
    id: u64,
    facts: Option<[u64; N]>,
) -> Precondition {
    Precondition {
        kind,
        id,
        facts: facts.map_or_else(Vec::new, Vec::from),
        ..Precondition::default()
    }
}

/// The task is in the same phase of the same attempt. Here and below, `None` is a missing row.
pub fn task(sequence: u64, row: Option<&TaskRow>) -> Precondition {
    let facts = row.map(TaskRow::get_task).map(|task| [task.phase as u64, task.lease_epoch]);
    precondition(PreconditionKind::PRECONDITION_TASK, sequence, facts)
}

/// The job's row is unchanged. Each gradient changes it, and so does the end of each task.
pub fn job(sequence: u64, row: Option<&JobRow>) -> Precondition {
    precondition(
        PreconditionKind::PRECONDITION_JOB,
        sequence,
        row.map(|row| [row.get_job().revision]),
    )
}

/// The job is in the same phase. Another job with its name doesn't count.
pub fn job_phase(sequence: u64, row: Option<&JobRow>) -> Precondition {
    precondition(
        PreconditionKind::PRECONDITION_JOB_PHASE,
        sequence,
        row.map(|row| [row.get_job().phase as u64]),
    )
}

/// The node has the same process, status and eligibility. Its load and its tasks may change.
pub fn node(node_id: &str, row: Option<&NodeRow>) -> Precondition {
    let facts = row.map(NodeRow::get_node).map(|node| {
        [node.incarnation, node.status as u64, node.eligibility as u64, node.maintenance_until_ms]
    });
    Precondition {
        node_id: node_id.to_owned(),
        ..precondition(PreconditionKind::PRECONDITION_NODE, 0, facts)
    }
}

/// The artifact's row is unchanged. The revision of an upload that has only begun is its id.
pub fn artifact(artifact_id: u64, revision: Option<u64>) -> Precondition {
    precondition(
        PreconditionKind::PRECONDITION_ARTIFACT,
        artifact_id,
        revision.map(|revision| [revision]),
    )
}

/// The artifact has the same generation of files. Its names may change.
pub fn artifact_files(artifact_id: u64, generation: Option<u64>) -> Precondition {
    precondition(
        PreconditionKind::PRECONDITION_ARTIFACT_FILES,
        artifact_id,
        generation.map(|generation| [generation]),
    )
}

/// The replica has a row, or it has none.
pub fn member(node_id: u64, is_recorded: bool) -> Precondition {
    precondition(PreconditionKind::PRECONDITION_MEMBER, node_id, is_recorded.then_some([1]))
}

/// The lease of keys was granted at this position. A later lease with its id doesn't count.
pub fn kv_lease(lease: i64, granted: Option<u64>) -> Precondition {
    precondition(
        PreconditionKind::PRECONDITION_KV_LEASE,
        lease as u64,
        granted.map(|granted| [granted]),
    )
}

/// Returns the precondition of the same kind that holds now.
fn current(rows: &dyn Rows, seen: &Precondition) -> Result<Precondition, RowsError> {
    let id = seen.id;
    Ok(match seen.kind {
        PreconditionKind::PRECONDITION_TASK => task(id, read::task(rows, id)?.as_ref()),
        PreconditionKind::PRECONDITION_JOB => job(id, read::job(rows, id)?.as_ref()),
        PreconditionKind::PRECONDITION_JOB_PHASE => job_phase(id, read::job(rows, id)?.as_ref()),
        PreconditionKind::PRECONDITION_NODE => {
            node(&seen.node_id, read::node(rows, &seen.node_id)?.as_ref())
        }
        PreconditionKind::PRECONDITION_ARTIFACT => {
            artifact(id, read::artifact(rows, id)?.map(|row| row.revision))
        }
        PreconditionKind::PRECONDITION_ARTIFACT_FILES => {
            artifact_files(id, read::artifact(rows, id)?.map(|row| row.generation))
        }
        PreconditionKind::PRECONDITION_MEMBER => member(id, read::member(rows, id)?.is_some()),
        PreconditionKind::PRECONDITION_KV_LEASE => {
            kv_lease(id as i64, read::kv_lease(rows, id as i64)?.map(|row| row.granted))
        }
    })
}

fn describe(precondition: &Precondition) -> String {
    let id = precondition.id;
    match precondition.kind {
        PreconditionKind::PRECONDITION_TASK => format!("task number {id}"),
        PreconditionKind::PRECONDITION_JOB | PreconditionKind::PRECONDITION_JOB_PHASE => {
            format!("job number {id}")
        }
        PreconditionKind::PRECONDITION_NODE => format!("node {}", precondition.node_id),
        PreconditionKind::PRECONDITION_ARTIFACT | PreconditionKind::PRECONDITION_ARTIFACT_FILES => {
            format!("artifact {id}")
        }
        PreconditionKind::PRECONDITION_MEMBER => format!("replica {id}"),
        PreconditionKind::PRECONDITION_KV_LEASE => format!("lease {id:x}"),
    }
}

/// Refuses a command if one of its preconditions no longer holds.
pub(crate) fn check(rows: &dyn Rows, command: &Command) -> Result<(), Fault> {
    for seen in &command.preconditions {
        if current(rows, seen)?.facts != seen.facts && !is_ignored_by_mutant(command) {
            let why = format!("{} has changed since the command was decided", describe(seen));
            return Err(refuse(Outcome::STALE, why));
        }
    }
    Ok(())
}

fn is_ignored_by_mutant(command: &Command) -> bool {
    (command.has_expire_lease()
        && (mutant::on("expiry_of_any_lease") || mutant::on("expiry_after_start")))
        || (command.has_delete_artifact() && mutant::on("expiry_after_commit"))
}
