//! Records what has interrupted a train job, for as long as the job exists.
//!
//! Each trainer has a ring of rows, and so have the elections. So no counter in the job is needed.

use raftgrid_proto::task_types;
use raftgrid_proto::v1::{AttemptEnd, AttemptRecord, JobFailure, JobRow, RoundRow, TaskRow};

use crate::keys;
use crate::limits::FAILURES_KEPT_MAX;
use crate::machine::Machine;
use crate::rows::Table;

/// Takes the place of a task's sequence, which is never 0.
const ELECTIONS: u64 = 0;

fn put(machine: &mut Machine<'_>, job: u64, ring: u64, number: u64, failure: &JobFailure) {
    let key = [keys::pair(job, ring), keys::number(number % FAILURES_KEPT_MAX)].concat();
    machine.put(Table::Failure, key, failure);
}

/// Records an attempt that has just ended, if it is that of a trainer and has failed.
pub(crate) fn attempt_ended(machine: &mut Machine<'_>, row: &TaskRow, record: &AttemptRecord) {
    let what = match record.end {
        AttemptEnd::ATTEMPT_LOST => "lost",
        AttemptEnd::ATTEMPT_FAILED => "failed",
        AttemptEnd::ATTEMPT_GIVEN_BACK => "given back",
        AttemptEnd::ATTEMPT_OPEN
        | AttemptEnd::ATTEMPT_COMPLETED
        | AttemptEnd::ATTEMPT_CANCELLED
        | AttemptEnd::ATTEMPT_SUSPENDED
        | AttemptEnd::ATTEMPT_REQUEUED
        | AttemptEnd::ATTEMPT_DEADLINE => return,
    };
    if row.job_sequence == 0 || row.get_task().task_type != task_types::TRAIN {
        return;
    }
    let failure = JobFailure {
        what: what.to_owned(),
        at_ms: record.ended_ms,
        task_id: row.get_task().task_id.clone(),
        attempt: record.attempt,
        node_id: record.node_id.clone(),
        since_ms: record.assigned_ms,
        reason: record.reason.clone(),
        ..JobFailure::default()
    };
    put(machine, row.job_sequence, row.sequence, record.attempt.into(), &failure);
}

/// Records an election if another leader committed the round before this one. The caller writes the
/// job.
pub(crate) fn round_committed(
    machine: &mut Machine<'_>,
    job: &mut JobRow,
    round: &RoundRow,
    term: u64,
) {
    let before = std::mem::replace(&mut job.term, term);
    // An election costs nothing while the job doesn't run.
    if before != 0 && before != term && round.resumed_position == 0 {
        let failure = JobFailure {
            what: "election".to_owned(),
            at_ms: round.committed_at_ms,
            ..JobFailure::default()
        };
        put(machine, job.sequence, ELECTIONS, term, &failure);
    }
}
