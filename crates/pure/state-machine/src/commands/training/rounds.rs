//! Rounds of a train job. A round is OPEN while it collects contributions, SEALED when its list of
//! contributions is final, and COMMITTED when the new model is stored. `deadlines` handles rounds
//! that take too long.

use raftgrid_proto::v1::{ArtifactRow, AssignmentRow, JobPhase, JobRow, RoundPhase, RoundRow};

use super::assignments;
use crate::commands::jobs::job_types::TRAIN;
use crate::commands::lookup;
use crate::error::Fault;
use crate::keys;
use crate::machine::Machine;
use crate::read;
use crate::reply::precondition;
use crate::round_policy::{has_model, RoundMode, RoundPolicy, BY_QUORUM};
use crate::rows::Table;
use crate::tables::JobTable;
use crate::text::short_hex;

pub(crate) fn put(machine: &mut Machine<'_>, job_sequence: u64, round: &RoundRow) {
    machine.put(Table::Round, keys::pair(job_sequence, round.round), round);
}

/// Returns the row of a train job.
pub(crate) fn train_job(machine: &Machine<'_>, job_id: &str) -> Result<JobRow, Fault> {
    let row = lookup::job(machine, job_id)?;
    if row.get_job().get_spec().field_type != TRAIN {
        return Err(precondition(format!("job {job_id} is not a train job")));
    }
    Ok(row)
}

/// Starts the job with its first model, and opens round 0.
pub(crate) fn begin_training(machine: &mut Machine<'_>, mut row: JobRow, model: &ArtifactRow) -> Result<(), Fault> {
    let job = row.mut_job();
    job.phase = JobPhase::JOB_RUNNING;
    job.has_model = true;
    job.model_version = 0;
    job.model_digest = model.digest.clone();
    job.model_artifact = model.artifact_id.to_string();
    open(machine, &row, 0, model, None)?;
    JobTable::put(machine, row);
    Ok(())
}

/// Opens round `number` with model `number`. Keeps the contributions that were collected before the
/// model existed.
pub(crate) fn open(
    machine: &mut Machine<'_>,
    job_row: &JobRow,
    number: u64,
    model: &ArtifactRow,
    state: Option<&ArtifactRow>,
) -> Result<(), Fault> {
    let policy = RoundPolicy::from_job(job_row);
    let collected = match policy.mode {
        RoundMode::Sync => None,
        RoundMode::Bounded { .. } | RoundMode::Async { .. } => read::round(&machine.rows, job_row.sequence, number)?,
    };
    let mut row = RoundRow {
        opened_at_ms: machine.now_ms(),
        model_artifact: model.artifact_id,
        input_model_digest: model.digest.clone(),
        state_artifact: state.map_or(0, |state| state.artifact_id),
        input_state_digest: state.map(|state| state.digest.clone()).unwrap_or_default(),
        ..collected.unwrap_or_else(|| new_round(number))
    };
    seal_at_quorum(machine, job_row, &mut row)?;
    put(machine, job_row.sequence, &row);
    match policy.mode {
        RoundMode::Bounded { .. } => open_ahead(machine, job_row, &policy, number)?,
        // In async mode, the next round opens when this one is sealed.
        RoundMode::Sync | RoundMode::Async { .. } => {}
    }
    Ok(())
}

/// Returns a round that has no model yet.
fn new_round(number: u64) -> RoundRow {
    RoundRow { round: number, phase: RoundPhase::ROUND_OPEN, ..RoundRow::default() }
}

/// Opens the rounds in which shards may be ahead of `head`.
fn open_ahead(machine: &mut Machine<'_>, job_row: &JobRow, policy: &RoundPolicy, head: u64) -> Result<(), Fault> {
    let last = policy.last_open(head);
    // Earlier calls have opened the other rounds.
    let first = if head == 0 { 1 } else { last };
    for number in first.max(head + 1)..=last {
        if read::round(&machine.rows, job_row.sequence, number)?.is_none() {
            put(machine, job_row.sequence, &new_round(number));
        }
    }
    Ok(())
}

/// Seals a round that has its quorum. A round without a model isn't sealed, because the one before
/// it comes first.
pub(crate) fn seal_at_quorum(machine: &mut Machine<'_>, job_row: &JobRow, round: &mut RoundRow) -> Result<(), Fault> {
    let policy = RoundPolicy::from_job(job_row);
    if round.phase == RoundPhase::ROUND_OPEN && has_model(round) && policy.counted(round) >= policy.quorum {
        seal(machine, job_row, round, BY_QUORUM)?;
    }
    Ok(())
}

/// Makes the round's list of contributions final.
///
/// In an async job, the next round collects contributions while the leader sums this one. It takes
/// over the assignments that are still open.
pub(crate) fn seal(machine: &mut Machine<'_>, job_row: &JobRow, round: &mut RoundRow, how: &str) -> Result<(), Fault> {
    round.phase = RoundPhase::ROUND_SEALED;
    round.sealed_by = how.to_owned();
    let policy = RoundPolicy::from_job(job_row);
    let has_next = policy.last_open(round.round) > round.round;
    match policy.mode {
        RoundMode::Async { .. } if has_next => {
            let mut next = new_round(round.round + 1);
            for held in assignments::take(machine, job_row.sequence, round)? {
                let owner = if is_open_assignment(&held) { &mut next } else { &mut *round };
                assignments::add(machine, job_row.sequence, owner, held);
            }
            put(machine, job_row.sequence, &next);
        }
        RoundMode::Sync | RoundMode::Bounded { .. } | RoundMode::Async { .. } => {}
    }
    Ok(())
}

/// Whether an attempt still works on the assignment and may contribute to a later round.
fn is_open_assignment(held: &AssignmentRow) -> bool {
    !held.answered && !held.taken && !held.get_assignment().verify
}

/// Records the platform fingerprint of a result: the first one of the job, and the first that
/// differs from it.
pub(crate) fn record_fingerprint(job_row: &mut JobRow, fingerprint: &[u8], result: &str) {
    if fingerprint.is_empty() {
        return;
    }
    if job_row.platform_fingerprint.is_empty() {
        job_row.platform_fingerprint = fingerprint.to_vec();
    } else if job_row.platform_fingerprint != fingerprint && job_row.platform_fingerprint_note.is_empty() {
        let (first, other) = (readable(&job_row.platform_fingerprint), readable(fingerprint));
        job_row.platform_fingerprint_note = format!("{result} has platform fingerprint {other}, the first had {first}");
    }
}

fn readable(fingerprint: &[u8]) -> String {
    match std::str::from_utf8(fingerprint) {
        Ok(text) if text.len() <= 200 && !text.chars().any(char::is_control) => text.to_owned(),
        Ok(_) | Err(_) => short_hex(fingerprint),
    }
}
