//! The rounds of an elastic job, which wait only for live trainers (decision 0087).

use raftgrid_proto::trainers::MAIN_SHARD;
use raftgrid_proto::v1::{ContributionRow, JobRow, RoundRow};

use super::roles;
use crate::error::Fault;
use crate::machine::Machine;
use crate::read;

/// Call it when the round has counted this gradient.
pub(super) fn note_accepted(job_row: &JobRow, round: &mut RoundRow, row: &ContributionRow) {
    if !job_row.get_job().is_elastic() {
        return;
    }
    round.needs_main |= row.get_description().needs_main;
    round.has_main |= row.shard == MAIN_SHARD;
    if round.pace.is_empty() && 2 * round.accepted >= round.assignments {
        round.pace.clone_from(&row.get_description().sync_message);
    }
}

/// Call it when the round no longer counts the gradient of this shard.
pub(super) fn note_withdrawn(round: &mut RoundRow, shard: u32) {
    round.has_main &= shard != MAIN_SHARD;
    if round.accepted == 0 {
        round.pace.clear();
    }
}

/// Restarts the processes that have missed a round, because a loop can't jump to the position of
/// the others. `contributions` are those of the round.
pub(super) fn restart_absent_trainers(
    machine: &mut Machine<'_>,
    job_row: &JobRow,
    contributions: &[ContributionRow],
) -> Result<(), Fault> {
    if !job_row.get_job().is_elastic() {
        return Ok(());
    }
    for trainer in read::tasks_of_job(&machine.rows, job_row.sequence)? {
        if trainer.has_step && !contributions.iter().any(|row| roles::is_from(row, &trainer)) {
            roles::restart(machine, trainer, "a round has closed without this trainer")?;
        }
    }
    Ok(())
}
