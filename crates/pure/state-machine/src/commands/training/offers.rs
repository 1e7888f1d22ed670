//! Offered gradients, and WithdrawGradient (decision 0068).
//!
//! An offered gradient is in the ledger, but only its worker has the bytes. It is acknowledged with
//! its round, because the round's update is durable. If the worker is lost before, the gradient is
//! withdrawn, and the shard is computed again.

use protobuf::Message;
use raftgrid_proto::aggregators;
use raftgrid_proto::limits::SLICE_PORT_BYTES_MAX;
use raftgrid_proto::v1::{
    CommitGradient, ContributionRow, JobRow, OfferPause, Outcome, RefusedResult, RoundPhase,
    RoundRow, TaskRow, WithdrawGradient,
};

use super::rounds::{self, train_job};
use super::{assignments, disputes, elastic, row_cursors, shard_states};
use crate::error::{Fault, Handled};
use crate::keys;
use crate::ledger::WITHDRAWN;
use crate::limits::{OFFER_PAUSE_ROUNDS, REFUSED_MAX};
use crate::machine::Machine;
use crate::read;
use crate::reply::{precondition, refuse};
use crate::rows::Table;
use crate::tables::{JobTable, TaskTable};
use crate::text_limits::{check_bytes, cut};

/// Returns whether the attempt may keep its gradients of the job's open round, instead of storing
/// them.
pub fn may_hold(job_row: &JobRow, task_row: &TaskRow) -> bool {
    let job = job_row.get_job();
    aggregators::may_be_workers(job) && !is_paused(task_row, job.rounds_committed)
}

/// Like `may_hold`, for one shard. A shard that was often withdrawn must be stored, so that its
/// round ends even if every new attempt fails.
pub fn may_offer(job_row: &JobRow, task_row: &TaskRow, shard: &ContributionRow) -> bool {
    may_hold(job_row, task_row) && shard.refused.len() < REFUSED_MAX
}

fn pause_of_attempt(task_row: &TaskRow) -> Option<&OfferPause> {
    task_row.offer_pause.as_ref().filter(|pause| pause.epoch == task_row.open_epoch)
}

fn is_paused(task_row: &TaskRow, round: u64) -> bool {
    pause_of_attempt(task_row)
        .is_some_and(|pause| round < pause.first_round.saturating_add(pause.rounds))
}

/// Makes the attempt store its next gradients. Otherwise a worker that answers the probe of a
/// replica, but fails in each sum, would cost a step in each round.
fn pause_offers(machine: &mut Machine<'_>, withdrawn: &ContributionRow) -> Result<(), Fault> {
    let holder = read::task_by_id(&machine.rows, &withdrawn.task_id)?
        .filter(|row| row.open_epoch == withdrawn.epoch && !is_paused(row, withdrawn.round));
    let Some(mut task_row) = holder else { return Ok(()) };
    let rounds_before = pause_of_attempt(&task_row).map_or(1, |pause| pause.rounds);
    task_row.set_offer_pause(OfferPause {
        epoch: withdrawn.epoch,
        first_round: withdrawn.round,
        rounds: rounds_before.saturating_mul(OFFER_PAUSE_ROUNDS),
        ..OfferPause::default()
    });
    TaskTable::put(machine, task_row)?;
    Ok(())
}

pub(super) fn check(
    command: &CommitGradient,
    job_row: &JobRow,
    task_row: &TaskRow,
    shard: &ContributionRow,
) -> Result<(), Fault> {
    check_bytes("holder", command.get_holder().compute_size() as usize, SLICE_PORT_BYTES_MAX)?;
    if may_offer(job_row, task_row, shard) {
        return Ok(());
    }
    Err(precondition(format!(
        "round {} shard {} needs a stored gradient",
        command.round, command.shard
    )))
}

/// Forgets the holders of a round that is committed.
pub(super) fn release_holders(
    machine: &mut Machine<'_>,
    job_sequence: u64,
    contributions: &mut [ContributionRow],
) {
    for row in contributions.iter_mut().filter(|row| row.has_holder()) {
        row.holder = None.into();
        machine.put(
            Table::Contribution,
            keys::contribution(job_sequence, row.round, row.shard),
            &*row,
        );
    }
}

/// Undoes the acceptance of an offered gradient.
pub(crate) fn withdraw(machine: &mut Machine<'_>, command: &WithdrawGradient) -> Handled {
    let mut job_row = train_job(machine, &command.job_id)?;
    let sequence = job_row.sequence;
    let number = command.round;
    let shard = command.shard;
    let offered = read::contribution(&machine.rows, sequence, number, shard)?
        .filter(|row| row.has_holder() && row.position == command.position);
    let (Some(offered), Some(mut round)) = (offered, read::round(&machine.rows, sequence, number)?)
    else {
        return Err(refuse(
            Outcome::STALE,
            format!("round {number} shard {shard} no longer has this offer"),
        ));
    };
    if !raftgrid_base::mutant::on("withdrawal_keeps_rows") {
        row_cursors::rewind(&mut job_row, &offered);
    }
    pause_offers(machine, &offered)?;
    shard_states::let_expire(machine, &job_row, &offered)?;
    if disputes::is_disputed(&job_row, number, shard) {
        job_row.dispute = None.into();
    }
    job_row.mut_job().accepted -= 1;
    round.accepted -= 1;
    round.without_data -= u32::from(f64::from_bits(offered.get_description().weight_bits) == 0.0);
    elastic::note_withdrawn(&mut round, shard);
    round.phase = RoundPhase::ROUND_OPEN;
    round.sealed_by = String::new();
    round.sealed_at_ms = 0;
    round.deadline_from_ms = machine.now_ms(); // the shard's next trainer needs time too
    rounds::seal_at_quorum(&job_row, &mut round, machine.now_ms());

    let ContributionRow { node_id, task_id, attempt, digest, mut refused, .. } = offered;
    if refused.len() < REFUSED_MAX {
        let outcome = WITHDRAWN.to_owned();
        let reason = cut(&command.reason);
        refused.push(RefusedResult {
            node_id,
            task_id,
            attempt,
            digest,
            outcome,
            reason,
            ..Default::default()
        });
    }
    let row = ContributionRow { shard, round: number, refused, ..ContributionRow::default() };
    machine.put(Table::Contribution, keys::contribution(sequence, number, shard), &row);
    free_missing_shards(machine, sequence, &mut round)?;
    rounds::put(machine, sequence, &round);
    JobTable::put(machine, job_row);
    Ok(machine.ok())
}

/// Forgets the answers for shards without a gradient, so that the same trainers can get them again.
/// Some of them came too late for a round that is now open again.
fn free_missing_shards(
    machine: &mut Machine<'_>,
    job_sequence: u64,
    round: &mut RoundRow,
) -> Result<(), Fault> {
    for held in assignments::take(machine, job_sequence, round)? {
        let row = read::contribution(
            &machine.rows,
            job_sequence,
            round.round,
            held.get_assignment().shard,
        )?;
        if !held.answered || row.is_some_and(|row| !row.digest.is_empty()) {
            assignments::add(machine, job_sequence, round, held);
        }
    }
    Ok(())
}
