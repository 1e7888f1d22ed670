//! Rounds of a train job. A round is OPEN while it collects contributions, SEALED when its list of
//! contributions is final, and COMMITTED when its update is stored. `deadlines` handles rounds
//! that take too long. Only `offers` opens a sealed round again.

use std::collections::{BTreeMap, BTreeSet};

use raftgrid_proto::v1::{ArtifactRow, JobPhase, JobRow, RoundPhase, RoundRow};

use super::assignments;
use crate::commands::jobs::job_types::TRAIN;
use crate::commands::lookup;
use crate::error::Fault;
use crate::keys;
use crate::ledger::{self, MISMATCH};
use crate::machine::Machine;
use crate::read;
use crate::reply::precondition;
use crate::round_policy::{BY_QUORUM, RoundPolicy};
use crate::rows::Table;
use crate::tables::JobTable;
use crate::text_limits::cut;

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
pub(crate) fn begin_training(machine: &mut Machine<'_>, mut row: JobRow, model: &ArtifactRow) {
    let job = row.mut_job();
    job.phase = JobPhase::JOB_RUNNING;
    job.has_model = true;
    job.model_version = 0;
    job.model_digest = model.digest.clone();
    job.model_artifact = model.artifact_id.to_string();
    open(machine, &row, model, None);
    JobTable::put(machine, row);
}

/// Opens the round after the job's committed ones. `model` is its newest one.
pub(crate) fn open(
    machine: &mut Machine<'_>,
    job_row: &JobRow,
    model: &ArtifactRow,
    state: Option<&ArtifactRow>,
) {
    let job = job_row.get_job();
    let row = RoundRow {
        round: job.rounds_committed,
        phase: RoundPhase::ROUND_OPEN,
        opened_at_ms: machine.now_ms(),
        model_artifact: model.artifact_id,
        model_id: ledger::newest_model_id(job).to_vec(),
        model_blake3: model.blake3.clone(),
        optimizer_state_artifact: state.map_or(0, |state| state.artifact_id),
        ..RoundRow::default()
    };
    put(machine, job_row.sequence, &row);
}

/// Prepares the next round of a job that had ended. Its accepted gradients stay. Its assignments
/// and rejections were those of trainers that are gone.
pub(crate) fn reopen(machine: &mut Machine<'_>, job_row: &JobRow) -> Result<(), Fault> {
    let job = job_row.get_job();
    let sequence = job_row.sequence;
    let Some(mut round) = read::round(&machine.rows, sequence, job.rounds_committed)? else {
        let model = lookup::committed_artifact(machine, "model_artifact", &job.model_artifact)?;
        let state = lookup::committed_artifact(
            machine,
            "optimizer_state_artifact",
            &job.optimizer_state_artifact,
        )?;
        open(machine, job_row, &model, Some(&state));
        return Ok(());
    };
    assignments::take(machine, sequence, &mut round)?;
    round.opened_at_ms = machine.now_ms();
    round.pace.clear();
    round.resumed_position = machine.position.get();
    for mut row in read::contributions(&machine.rows, sequence, round.round)? {
        row.refused.retain(|refused| refused.outcome == MISMATCH);
        row.resumed_position = round.resumed_position;
        machine.put(Table::Contribution, keys::contribution(sequence, row.round, row.shard), &row);
    }
    put(machine, sequence, &round);
    Ok(())
}

/// Seals an open round if it has its quorum.
pub(crate) fn seal_at_quorum(job_row: &JobRow, round: &mut RoundRow, now_ms: u64) {
    let policy = RoundPolicy::from_job(job_row);
    if round.phase == RoundPhase::ROUND_OPEN && policy.counted(round) >= policy.quorum {
        seal(round, BY_QUORUM, now_ms);
    }
}

/// Makes the round's list of contributions final.
pub(crate) fn seal(round: &mut RoundRow, how: &str, now_ms: u64) {
    round.sealed_at_ms = now_ms;
    round.phase = RoundPhase::ROUND_SEALED;
    round.sealed_by = how.to_owned();
}

/// Records the platform fingerprint of a result: the first one of the job, and the first that
/// differs from it.
pub(crate) fn record_fingerprint(job_row: &mut JobRow, fingerprint: &[u8], result: &str) {
    if fingerprint.is_empty() {
        return;
    }
    if job_row.platform_fingerprint.is_empty() {
        job_row.platform_fingerprint = fingerprint.to_vec();
    } else if job_row.platform_fingerprint != fingerprint
        && job_row.get_job().platform_difference.is_empty()
    {
        let keys = fingerprint_difference(&job_row.platform_fingerprint, fingerprint);
        job_row.mut_job().platform_difference =
            cut(&format!("{result} differs from the job's first result in {keys}"));
    }
}

/// Names the keys in which two fingerprints differ.
pub(crate) fn fingerprint_difference(one: &[u8], other: &[u8]) -> String {
    let parse = |bytes| {
        serde_json::from_slice::<BTreeMap<String, serde_json::Value>>(bytes).unwrap_or_default()
    };
    let one = parse(one);
    let other = parse(other);
    let keys: BTreeSet<&str> = one
        .keys()
        .chain(other.keys())
        .filter(|key| one.get(*key) != other.get(*key))
        .map(String::as_str)
        .collect();
    if keys.is_empty() { "its fingerprint".to_owned() } else { Vec::from_iter(keys).join(", ") }
}
