//! ConfirmModel, and how the ledger learns the hash of a model that only workers have computed
//! (decision 0088).
//!
//! Each gradient names the BLAKE3 of its model. If several nodes name one and all agree, the commit
//! of their round records it. Otherwise a replica derives the model and confirms it. A node that
//! has named another hash is faulty: its gradients are withdrawn, and its trainer starts again.

use raftgrid_proto::v1::{
    CommandReply, ConfirmModel, ContributionRow, Finding, FindingKind, GradientDescription,
    JobPhase, JobRow, Outcome, RoundRow, TaskRow, WithdrawGradient,
};

use super::{archive, offers, quarantine, roles, rounds};
use crate::commands::artifacts::derived_artifacts::{self, has_files};
use crate::commands::jobs::job_end;
use crate::commands::lookup;
use crate::error::{Fault, Handled};
use crate::ledger::known_model;
use crate::machine::Machine;
use crate::read;
use crate::reply::{precondition, reply};
use crate::tables::{ArtifactTable, JobTable};

/// Returns whether the gradient was computed from another model. Either hash may be unknown.
pub(super) fn names_other_model(gradient: &GradientDescription, model_blake3: &[u8]) -> bool {
    let are_both_known = !gradient.model_blake3.is_empty() && !model_blake3.is_empty();
    are_both_known && gradient.model_blake3 != model_blake3
}

/// A stored gradient is acknowledged at once and can't be withdrawn, so its model must be certain.
pub(super) fn check_may_acknowledge(
    gradient: &GradientDescription,
    round: &RoundRow,
) -> Result<(), Fault> {
    let is_certain = gradient.model_blake3.is_empty() || !round.model_blake3.is_empty();
    if is_certain { Ok(()) } else { Err(not_confirmed(round)) }
}

/// Records the hash of a round's model at its commit. The caller writes the round.
pub(super) fn record_known_model(
    machine: &mut Machine<'_>,
    round: &mut RoundRow,
    contributions: &[ContributionRow],
) -> Result<(), Fault> {
    let known = known_model(round, contributions).ok_or_else(|| not_confirmed(round))?;
    round.model_blake3 = known.to_vec();
    let mut model = lookup::artifact(machine, round.model_artifact)?;
    derived_artifacts::set_blake3(&mut model, &round.model_blake3)?;
    ArtifactTable::put(machine, &model)?;
    Ok(())
}

fn not_confirmed(round: &RoundRow) -> Fault {
    precondition(format!("no replica has confirmed model {} yet", round.round))
}

/// Records the hashes of a model. If it is the job's newest one, the job may complete or fail.
pub(crate) fn confirm(machine: &mut Machine<'_>, command: &ConfirmModel) -> Handled {
    let mut job_row = rounds::train_job(machine, &command.job_id)?;
    let is_newest = job_row.get_job().model_artifact == command.model_artifact.to_string();
    if !command.divergence.is_empty() {
        if is_newest {
            fail_diverged(machine, job_row, &command.divergence)?;
        }
        return Ok(machine.ok());
    }
    let mut model = lookup::artifact(machine, command.model_artifact)?;
    derived_artifacts::set_file_digest(&mut model, &command.sha256)?;
    derived_artifacts::set_blake3(&mut model, &command.blake3)?;
    ArtifactTable::put(machine, &model)?;
    if !is_newest {
        return Ok(machine.ok());
    }
    job_row.mut_job().model_digest = model.digest.clone();
    let job_row = JobTable::put_and_count(machine, job_row)?;
    confirm_open_round(machine, &job_row, &model.blake3)?;
    let job_row = JobTable::get(machine, job_row.sequence)?;
    let is_storing = job_row.get_job().phase == JobPhase::JOB_STORING;
    if is_storing && job_row.awaits_model && has_files(&model) {
        job_end::mark_completed(machine, job_row)?;
    }
    Ok(machine.ok())
}

fn fail_diverged(machine: &mut Machine<'_>, mut job_row: JobRow, why: &str) -> Result<(), Fault> {
    job_row.has_diverged = true;
    let job_row = JobTable::put_and_count(machine, job_row)?;
    let job = job_row.get_job();
    if job.phase.is_over() {
        return Ok(());
    }
    let reason = format!("round {} has diverged: {why}", job.model_version);
    job_end::end_job(machine, job_row.sequence, JobPhase::JOB_FAILED, &reason)
}

/// Withdraws the gradients that were computed from another model.
fn confirm_open_round(
    machine: &mut Machine<'_>,
    job_row: &JobRow,
    model_blake3: &[u8],
) -> Result<(), Fault> {
    let job = job_row.get_job();
    let round = read::round(&machine.rows, job_row.sequence, job.rounds_committed)?;
    let Some(mut round) = round else { return Ok(()) };
    round.model_blake3 = model_blake3.to_vec();
    rounds::put(machine, job_row.sequence, &round);
    let mut wrong = read::contributions(&machine.rows, job_row.sequence, round.round)?;
    wrong.retain(|row| names_other_model(row.get_description(), model_blake3));
    for row in wrong {
        let withdrawal = WithdrawGradient {
            job_id: job.job_id.clone(),
            round: row.round,
            shard: row.shard,
            position: row.position,
            reason: wrong_model(&row.node_id, &round),
            ..WithdrawGradient::default()
        };
        offers::withdraw(machine, &withdrawal)?;
        blame(machine, job_row.sequence, &row.node_id, &round)?;
        let trainer = read::task_by_id(&machine.rows, &row.task_id)?;
        if let Some(trainer) = trainer.filter(|trainer| trainer.open_epoch == row.epoch) {
            roles::restart(machine, trainer, &withdrawal.reason)?;
        }
    }
    Ok(())
}

/// Answers a gradient that names another model than its round has confirmed.
pub(super) fn refuse_gradient(
    machine: &mut Machine<'_>,
    trainer: TaskRow,
    round: &RoundRow,
) -> Handled {
    let node_id = trainer.get_task().assigned_node_id.clone();
    let message = wrong_model(&node_id, round);
    blame(machine, trainer.job_sequence, &node_id, round)?;
    // The process has the wrong model in its memory, and its states come from it.
    roles::restart(machine, trainer, &message)?;
    Ok(CommandReply { message, ..reply(Outcome::STALE, machine.position) })
}

fn wrong_model(node_id: &str, round: &RoundRow) -> String {
    format!("node {node_id} is faulty: it has computed other bytes for model {}", round.round)
}

fn blame(
    machine: &mut Machine<'_>,
    job_sequence: u64,
    node_id: &str,
    round: &RoundRow,
) -> Result<(), Fault> {
    let mut job_row = JobTable::get(machine, job_sequence)?;
    quarantine::blame(&mut job_row, node_id);
    let finding = Finding {
        kind: FindingKind::FINDING_FAULTY_NODE,
        round: round.round,
        node_id: node_id.to_owned(),
        text: wrong_model(node_id, round),
        ..Finding::default()
    };
    archive::add_finding(machine, &job_row, finding)?;
    JobTable::put_and_count(machine, job_row)?;
    Ok(())
}
