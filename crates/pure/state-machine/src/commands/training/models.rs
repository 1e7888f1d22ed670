//! CommitModel: the next version of a job's model. A trainer sends version 0, and the leader all
//! others.
//!
//! Version r + 1 is accepted only if round r is sealed and the hash of its inputs matches the
//! ledger. The hash is computed again here. The command names the round's update, from which the
//! model is derived; its hashes come later (`confirmations`).

use protobuf::Message;
use raftgrid_proto::limits::{METRICS_BYTES_MAX, PLATFORM_FINGERPRINT_BYTES_MAX};
use raftgrid_proto::v1::{
    ArtifactRow, CommandReply, CommitArtifact, CommitModel, ContributionRow, JobPhase, JobRow,
    Lineage, Outcome, RoundPhase, RoundRow,
};

use super::history::{self, Trimming};
use super::hyperparameters::{check_combine, check_optimizer};
use super::rounds::{record_fingerprint, train_job};
use super::trainers::trainer_of;
use super::{
    archive, confirmations, curves, disputes, elastic, goodput, kept_rounds, modes, offers,
    origins, pinned_shards, round_times, rounds, shard_states, skipped_steps, verifications,
};
use crate::commands::access::group_quotas;
use crate::commands::artifacts::artifact_deletion::{self, UPDATE_KIND};
use crate::commands::artifacts::{derived_artifacts, uploads};
use crate::commands::jobs::job_end;
use crate::commands::jobs::job_phase::{phase_name, require_running};
use crate::commands::lookup;
use crate::error::{Fault, Handled};
use crate::ledger::{RoundInputs, chain_hash, round_inputs_hash};
use crate::limits::UPDATE_PARTS_MAX;
use crate::machine::Machine;
use crate::read;
use crate::reply::{invalid, precondition, refuse};
use crate::round_policy::{BY_ABSENCE, BY_DEADLINE, RoundPolicy};
use crate::tables::JobTable;
use crate::text_limits::{check_bytes, check_digest, short_hex};

pub(crate) fn commit(machine: &mut Machine<'_>, command: &CommitModel) -> Handled {
    match command.version {
        0 => check_digest("model_digest", &command.model_digest)?,
        _ => check_digest("update_digest", &command.update_digest)?,
    }
    check_bytes("metrics_json", command.metrics_json.len(), METRICS_BYTES_MAX)?;
    check_bytes(
        "platform_fingerprint",
        command.platform_fingerprint.len(),
        PLATFORM_FINGERPRINT_BYTES_MAX,
    )?;
    let job_row = train_job(machine, &command.job_id)?;
    let job = job_row.get_job();
    if job.has_model && command.version <= job.model_version {
        return compare(machine, command, &job_row);
    }
    if command.version == 0 {
        commit_first(machine, command, job_row)
    } else {
        commit_next(machine, command, job_row)
    }
}

/// Handles a version that exists: the same bytes get the same reply, and other bytes are refused.
/// Trainers that made model 0 as well send it only to compare it.
fn compare(machine: &Machine<'_>, command: &CommitModel, job_row: &JobRow) -> Handled {
    let job = job_row.get_job();
    let round = read::round(&machine.rows, job_row.sequence, command.version.saturating_sub(1))?;
    let (ours, theirs) = match (command.version, round) {
        (0, Some(round)) => (round.model_id, &command.model_digest),
        // The trainer continues with the job's model. A job with an origin never had a round 0.
        (0, None) => {
            let message = format!("the job continues with model {}", job.model_version);
            return Ok(CommandReply { message, ..machine.existing(job.revision) });
        }
        (_, Some(round)) => (round.update_digest, &command.update_digest),
        (version, None) => {
            return Err(refuse(Outcome::STALE, format!("model {version} is no longer kept")));
        }
    };
    if ours != *theirs {
        let theirs = short_hex(theirs);
        let ours = short_hex(&ours);
        let why = format!(
            "model {} of job {} has digest {ours}, not {theirs}",
            command.version, command.job_id
        );
        return Err(refuse(Outcome::MISMATCH, why));
    }
    Ok(CommandReply { id: job.model_artifact.clone(), ..machine.existing(job.revision) })
}

/// Returns the row of a model or state, unless it belongs to another job.
fn own_artifact(
    machine: &Machine<'_>,
    command: &CommitModel,
    artifact_id: u64,
) -> Result<ArtifactRow, Fault> {
    let row = lookup::artifact(machine, artifact_id)?;
    if !row.job_id.is_empty() && row.job_id != command.job_id {
        return Err(precondition(format!("artifact {artifact_id} belongs to job {}", row.job_id)));
    }
    Ok(row)
}

/// Commits model 0 after a check that it was begun for these bytes.
fn commit_uploaded(machine: &mut Machine<'_>, command: &CommitModel) -> Result<ArtifactRow, Fault> {
    let row = own_artifact(machine, command, command.model_artifact)?;
    if row.digest != command.model_digest {
        let id = row.artifact_id;
        return Err(precondition(format!("artifact {id} was begun for other bytes")));
    }
    uploads::commit_by_receipts(machine, row, command.get_model_receipts())
}

/// Commits the update of the round. Returns how it makes the next model and state.
pub(crate) fn commit_update(
    machine: &mut Machine<'_>,
    command: &CommitModel,
    job_row: &JobRow,
    round: &RoundRow,
) -> Result<Lineage, Fault> {
    if !(1..=UPDATE_PARTS_MAX).contains(&command.update_parts.len()) {
        return Err(invalid("update_parts", format!("must be 1 to {UPDATE_PARTS_MAX}")));
    }
    let mut update_parts = Vec::new();
    for CommitArtifact { artifact_id, receipts, .. } in command.get_update_parts() {
        let part = lookup::artifact(machine, *artifact_id)?;
        if part.kind != UPDATE_KIND
            || part.job_sequence != job_row.sequence
            || update_parts.contains(artifact_id)
        {
            return Err(precondition(format!(
                "artifact {artifact_id} is not an update of job {}",
                command.job_id
            )));
        }
        update_parts.push(uploads::commit_by_receipts(machine, part, receipts)?.artifact_id);
    }
    Ok(Lineage {
        model: round.model_artifact,
        state: round.optimizer_state_artifact,
        update_parts,
        optimizer: job_row.get_job().optimizer.clone(),
        round: round.round,
        next_model: command.model_artifact,
        next_state: command.optimizer_state_artifact,
        ..Lineage::default()
    })
}

fn commit_first(machine: &mut Machine<'_>, command: &CommitModel, mut job_row: JobRow) -> Handled {
    let phase = job_row.get_job().phase;
    if phase != JobPhase::JOB_INIT {
        return Err(precondition(format!(
            "job {} is {}, and its first model is needed only at its start",
            command.job_id,
            phase_name(phase)
        )));
    }
    trainer_of(machine, &job_row, &command.task_id, command.epoch)?;
    if command.optimizer_state_artifact != 0 {
        return Err(invalid(
            "optimizer_state_artifact",
            "must be 0, because model 0 has no optimizer state",
        ));
    }
    check_optimizer("optimizer", command.get_optimizer())?;
    check_combine("combine", command.get_combine())?;
    set_combine(&mut job_row, command)?;
    pinned_shards::check(&job_row, command)?;
    modes::begin(machine, &mut job_row, command.pins_shards)?;
    let model = commit_uploaded(machine, command)?;
    record_fingerprint(
        &mut job_row,
        &command.platform_fingerprint,
        &format!("model 0 of {}", command.task_id),
    );
    job_row.mut_job().optimizer = command.optimizer.clone();
    job_row.init_task = command.task_id.clone();
    if let Some(origin) = read::origin(&machine.rows, &job_row)? {
        artifact_deletion::release(machine, model)?;
        origins::begin_training(machine, job_row, &origin)?;
        // A worker caches its own model only if the reply has no message.
        let message = format!("the job begins with model {}", origin.round);
        return Ok(CommandReply { message, ..machine.ok() });
    }
    rounds::begin_training(machine, job_row, &model);
    Ok(CommandReply {
        id: model.artifact_id.to_string(),
        number: model.artifact_id,
        ..machine.ok()
    })
}

/// Takes the averaging from the script, unless the job's spec names one.
fn set_combine(job_row: &mut JobRow, command: &CommitModel) -> Result<(), Fault> {
    let job = job_row.mut_job();
    match (job.combine.as_ref(), command.combine.as_ref()) {
        (Some(in_spec), Some(in_script)) if in_spec != in_script => {
            return Err(invalid(
                "combine",
                "differs from the job's spec; leave it out of the script",
            ));
        }
        (Some(_), _) => {}
        (None, _) => job.set_combine(command.get_combine().clone()),
    }
    Ok(())
}

fn commit_next(machine: &mut Machine<'_>, command: &CommitModel, job_row: JobRow) -> Handled {
    let job = job_row.get_job();
    require_running(job.phase, &command.job_id)?;
    if command.version != job.rounds_committed + 1 {
        let why = format!("model {} does not follow model {}", command.version, job.model_version);
        return Err(precondition(why));
    }
    let mut round = read::round(&machine.rows, job_row.sequence, command.version - 1)?
        .filter(|round| round.phase == RoundPhase::ROUND_SEALED)
        .ok_or_else(|| precondition(format!("round {} is not sealed", command.version - 1)))?;
    let contributions = read::contributions(&machine.rows, job_row.sequence, round.round)?;
    confirmations::record_known_model(machine, &mut round, &contributions)?;
    check_inputs(command, &job_row, &round, &contributions)?;
    if command.optimizer_state_artifact == command.model_artifact {
        return Err(invalid("optimizer_state_artifact", "must not be the artifact of the model"));
    }
    let lineage = commit_update(machine, command, &job_row, &round)?;
    let (model, state) = commit_model_and_state(machine, command, &lineage)?;
    round.update_parts = lineage.update_parts;
    record_round(machine, command, job_row, CommittedRound { round, contributions, model, state })
}

/// A round that has passed all checks, with its committed results.
pub(crate) struct CommittedRound {
    pub(crate) round: RoundRow,
    pub(crate) contributions: Vec<ContributionRow>,
    pub(crate) model: ArtifactRow,
    pub(crate) state: ArtifactRow,
}

/// Enters the round into the ledger, and advances the job.
pub(crate) fn record_round(
    machine: &mut Machine<'_>,
    command: &CommitModel,
    mut job_row: JobRow,
    committed: CommittedRound,
) -> Handled {
    let CommittedRound { mut round, mut contributions, model, state } = committed;
    let job = job_row.get_job();
    round.phase = RoundPhase::ROUND_COMMITTED;
    round.inputs_hash = command.inputs_hash.clone();
    round.bundle_digest = job.get_spec().bundle_digest.clone();
    round.chain_hash =
        chain_hash(&job.ledger_hash, &command.inputs_hash, &command.update_digest).to_vec();
    round.update_digest = command.update_digest.clone();
    round.metrics_json = command.metrics_json.clone();
    round.committed_at_ms = machine.now_ms();
    round.committed_position = machine.position.get();
    round.replayed_rounds = shard_states::longest_replay(machine, &job_row, &contributions)?;
    offers::release_holders(machine, job_row.sequence, &mut contributions);
    round_times::record(job_row.mut_job(), &round, &contributions, command.sum_ms);
    goodput::record(&machine.rows, &mut job_row, &round, &contributions)?;
    let contribution_bytes: u64 =
        contributions.iter().map(|row| u64::from(row.compute_size())).sum();
    round.ledger_bytes = contribution_bytes + round.metrics_json.len() as u64;
    job_row.ledger_bytes += round.ledger_bytes;
    rounds::put(machine, job_row.sequence, &round);
    archive::add_round(machine, &job_row, &round, &contributions)?;
    curves::add_round(machine, &mut job_row, &round)?;
    crate::failures::round_committed(machine, &mut job_row, &round, command.term);
    advance(machine, command, job_row, (&round, &contributions), (&model, &state))?;
    Ok(CommandReply {
        id: model.artifact_id.to_string(),
        number: model.artifact_id,
        ..machine.ok()
    })
}

fn commit_model_and_state(
    machine: &mut Machine<'_>,
    command: &CommitModel,
    lineage: &Lineage,
) -> Result<(ArtifactRow, ArtifactRow), Fault> {
    let model = own_artifact(machine, command, command.model_artifact)?;
    let model = derived_artifacts::commit(machine, model, lineage)?;
    let state = own_artifact(machine, command, command.optimizer_state_artifact)?;
    let state = derived_artifacts::commit(machine, state, lineage)?;
    Ok((model, state))
}

fn check_inputs(
    command: &CommitModel,
    job_row: &JobRow,
    round: &RoundRow,
    contributions: &[ContributionRow],
) -> Result<(), Fault> {
    let hash = round_inputs_hash(&RoundInputs::from_rows(job_row, round, contributions));
    if command.inputs_hash != hash {
        let theirs = short_hex(&command.inputs_hash);
        let ours = short_hex(&hash);
        let why = format!(
            "inputs_hash {theirs} is not that of round {} in the ledger ({ours})",
            round.round
        );
        return Err(refuse(Outcome::MISMATCH, why));
    }
    Ok(())
}

/// Makes the new model the job's current one. Then opens the next round or ends the job.
fn advance(
    machine: &mut Machine<'_>,
    command: &CommitModel,
    mut job_row: JobRow,
    (round, contributions): (&RoundRow, &[ContributionRow]),
    (model, state): (&ArtifactRow, &ArtifactRow),
) -> Result<(), Fault> {
    update_counters(&mut job_row, round);
    skipped_steps::count(&mut job_row, contributions);
    let job = job_row.mut_job();
    job.rounds_committed = command.version;
    job.model_version = command.version;
    job.model_digest.clear();
    job.model_artifact = model.artifact_id.to_string();
    job.optimizer_state_artifact = state.artifact_id.to_string();
    job.ledger_hash = round.chain_hash.clone();
    job.metrics_json = command.metrics_json.clone();
    let is_last = command.version == RoundPolicy::from_job(&job_row).rounds;
    disputes::end_if_old(&mut job_row);
    kept_rounds::add(machine, &mut job_row, contributions)?;
    let state_bytes = state.total_bytes + shard_states::total_bytes(machine, contributions)?;
    let trimming = history::trim(
        machine,
        &mut job_row,
        model.total_bytes,
        state_bytes,
        command.principal_bytes_max,
    )?;
    if is_last {
        return job_end::done(machine, job_row);
    }
    rounds::open(machine, &job_row, model, Some(state));
    skipped_steps::pause_if_many(&mut job_row);
    if trimming == Trimming::Finished {
        let transient_bytes = history::transient_bytes(machine, &job_row, model, state)?;
        group_quotas::pause_if_exceeded(machine, job_row.mut_job(), transient_bytes)?;
    }
    verifications::after_commit(machine, &mut job_row, contributions)?;
    let job_row = JobTable::put_and_count(machine, job_row)?;
    elastic::restart_absent_trainers(machine, &job_row, contributions)
}

/// Updates the numbers that the audit compares with the ledger, and those that people see.
fn update_counters(job_row: &mut JobRow, round: &RoundRow) {
    job_row.sealed_contributions += u64::from(round.accepted);
    let job = job_row.mut_job();
    job.rounds_by_deadline += u64::from(round.sealed_by == BY_DEADLINE);
    job.rounds_by_absence += u64::from(round.sealed_by == BY_ABSENCE);
    job.extensions += u64::from(round.extensions);
}
