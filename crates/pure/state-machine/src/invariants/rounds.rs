//! Checks invariants 6 and 21: how rounds were sealed, and their assignments.

use raftgrid_proto::v1::{JobRow, KeptRoundRow, RoundPhase, RoundRow};

use crate::commands::training::kept_rounds;
use crate::keys;
use crate::read;
use crate::round_policy::RoundPolicy;
use crate::rows::{Rows, RowsError, Table};

pub(super) fn check_rules(job_row: &JobRow, rounds: &[RoundRow], violations: &mut Vec<String>) {
    let policy = RoundPolicy::from_job(job_row);
    let job = job_row.get_job();
    for round in rounds {
        let name = format!("job {} round {}", job.job_id, round.round);
        check_seal(&policy, round, &name, violations);
        if round.model_artifact == 0 || round.round > job.rounds_committed {
            violations.push(format!(
                "6: {name} has model {} after {} commits",
                round.model_artifact, job.rounds_committed
            ));
        }
    }
}

/// The job has as many assignments as its rounds count, so none outlives its round.
pub(super) fn check_assignments(
    rows: &dyn Rows,
    job_row: &JobRow,
    rounds: &[RoundRow],
    violations: &mut Vec<String>,
) -> Result<(), RowsError> {
    let prefix = keys::number(job_row.sequence);
    let mut found = 0_u64;
    rows.scan(Table::Assignment, &prefix, &keys::after_prefix(&prefix), &mut |_, _| {
        found += 1;
        true
    })?;
    let counted: u64 = rounds.iter().map(|round| u64::from(round.assignments)).sum();
    if found != counted && !job_row.deleting {
        let id = &job_row.get_job().job_id;
        violations
            .push(format!("21: job {id} has {found} assignments, but its rounds count {counted}"));
    }
    Ok(())
}

/// The job lists the rounds that it keeps. Until it has ended once, all their artifacts exist.
pub(super) fn check_kept(
    rows: &dyn Rows,
    job_row: &JobRow,
    violations: &mut Vec<String>,
) -> Result<(), RowsError> {
    let job = job_row.get_job();
    let prefix = keys::number(job_row.sequence);
    let mut kept = Vec::new();
    read::each(
        rows,
        Table::KeptRound,
        &prefix,
        &keys::after_prefix(&prefix),
        |row: KeptRoundRow| {
            kept.push(row);
            true
        },
    )?;
    let rounds = |is_complete| {
        kept.iter()
            .filter(move |row| kept_rounds::is_complete(row) == is_complete)
            .map(|row| row.round)
    };
    if !rounds(true).eq(job.kept_rounds.iter().copied())
        || !rounds(false).eq(job_row.incomplete_rounds.iter().copied())
    {
        violations.push(format!("21: job {} lists other kept rounds than it has", job.job_id));
    }
    for row in kept.iter().filter(|_| !job.phase.is_over() && job.lineage.is_empty()) {
        if !kept_rounds::has_artifacts(rows, row)? {
            violations.push(format!(
                "7: job {} keeps round {} without its artifacts",
                job.job_id, row.round
            ));
        }
    }
    Ok(())
}

/// The round had enough contributions when it was closed, and no more extensions than the job
/// allows.
fn check_seal(policy: &RoundPolicy, round: &RoundRow, name: &str, violations: &mut Vec<String>) {
    let least = policy.least(round);
    if round.phase != RoundPhase::ROUND_OPEN && round.accepted < least {
        violations
            .push(format!("6: {name} was sealed with {} of {least} contributions", round.accepted));
    }
    let extensions = round.extensions.checked_sub(round.extensions_before);
    if extensions.is_none_or(|extensions| extensions > policy.extensions_max) {
        violations.push(format!(
            "6: {name} was extended {} times, {} before",
            round.extensions, round.extensions_before
        ));
    }
}
