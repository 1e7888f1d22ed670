//! Gives a training the archive that it didn't have.
//!
//! The old rounds hashed their inputs differently, and only the newest ones have rows. So each is
//! marked as migrated. The audit checks the chain of their hashes as far as there are rows, and
//! all later rounds completely.

use raftgrid_proto::v1::{ArchiveRow, JobRow, LedgerRound, RoundPhase, RoundRow};

use crate::commands::artifacts::artifact_deletion;
use crate::commands::training::{archive, rounds};
use crate::error::Fault;
use crate::machine::Machine;
use crate::rows::Table;
use crate::{keys, read};

/// The caller writes the job.
pub(super) fn convert(machine: &mut Machine<'_>, job_row: &mut JobRow) -> Result<(), Fault> {
    let sequence = job_row.sequence;
    job_row.archive = sequence;
    let job = job_row.get_job();
    let principal = job.principal.clone();
    let row = ArchiveRow { job_sequence: sequence, principal, references: 1, ..ArchiveRow::new() };
    machine.put(Table::Archive, keys::number(sequence), &row);
    let mut previous_hash = Vec::new();
    for number in 0..=job.rounds_committed {
        let mut round = read::round(&machine.rows, sequence, number)?;
        if let Some(round) = &mut round {
            convert_round(machine, sequence, round, previous_hash)?;
        }
        previous_hash = match round {
            _ if number == job.rounds_committed => break,
            Some(round) => {
                let contributions = read::contributions(&machine.rows, sequence, number)?;
                archive::add_round(machine, job_row, &round, &contributions)?;
                round.chain_hash
            }
            None => add_pruned_round(machine, job_row, number)?,
        };
    }
    Ok(())
}

/// `previous_hash` is that of the round before, if it is known.
fn convert_round(
    machine: &mut Machine<'_>,
    job_sequence: u64,
    round: &mut RoundRow,
    previous_hash: Vec<u8>,
) -> Result<(), Fault> {
    // This field had the digest of the optimizer's state.
    round.model_blake3.clear();
    if !previous_hash.is_empty() {
        round.model_id = previous_hash;
    }
    round.is_migrated = round.phase == RoundPhase::ROUND_COMMITTED;
    release_update(machine, &std::mem::take(&mut round.update_parts))?;
    rounds::put(machine, job_sequence, round);
    Ok(())
}

/// Workers can't verify an old update, so they get whole models. It stays while a lineage needs it.
pub(super) fn release_update(machine: &mut Machine<'_>, parts: &[u64]) -> Result<(), Fault> {
    for part in parts {
        if let Some(row) = super::finish::committed(machine, *part)? {
            artifact_deletion::release(machine, row)?;
        }
    }
    Ok(())
}

/// Returns the round's hash if the job can begin after it, and else no bytes.
fn add_pruned_round(
    machine: &mut Machine<'_>,
    job_row: &JobRow,
    number: u64,
) -> Result<Vec<u8>, Fault> {
    let kept = read::kept_round(&machine.rows, job_row.sequence, number + 1)?;
    let row = LedgerRound {
        round: number,
        job_id: job_row.get_job().job_id.clone(),
        job_created_at_ms: job_row.get_job().created_at_ms,
        chain_hash: kept.unwrap_or_default().ledger_hash,
        is_migrated: true,
        ..LedgerRound::default()
    };
    machine.put(Table::ArchivedRound, keys::pair(job_row.archive, number), &row);
    Ok(row.chain_hash)
}
