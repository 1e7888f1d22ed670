//! Checks invariants 5 and 6 for rounds that don't wait for all shards.

use std::collections::BTreeSet;

use raftgrid_proto::v1::{ContributionRow, JobRow, RoundPhase, RoundRow};

use crate::keys;
use crate::limits::LEDGER_ROUNDS;
use crate::read;
use crate::round_policy::{has_model, RoundMode, RoundPolicy, BY_DEADLINE};
use crate::rows::{Rows, RowsError, Table};

pub(super) fn check_rules(
    rows: &dyn Rows,
    job_row: &JobRow,
    rounds: &[RoundRow],
    violations: &mut Vec<String>,
) -> Result<(), RowsError> {
    let (policy, job) = (RoundPolicy::from_job(job_row), job_row.get_job());
    let mut over_models = BTreeSet::new();
    for round in rounds {
        let name = format!("job {} round {}", job.job_id, round.round);
        check_seal(&policy, round, &name, violations);
        if has_model(round) != (round.round <= job.rounds_committed) {
            violations
                .push(format!("6: {name} has model {} after {} commits", round.model_artifact, job.rounds_committed));
        }
        if round.round + LEDGER_ROUNDS < job.rounds_committed || policy.mode == RoundMode::Sync {
            continue;
        }
        for row in read::contributions(rows, job_row.sequence, round.round)? {
            check_model(&policy, round, &row, &name, violations);
            let once = row.digest.is_empty() || over_models.insert((row.shard, row.model_version));
            if matches!(policy.mode, RoundMode::Async { .. }) && !once {
                violations.push(format!("5: {name} counts shard {} over model {} again", row.shard, row.model_version));
            }
        }
    }
    Ok(())
}

/// The job has as many assignments as its rounds count, so none outlives its round.
pub(super) fn check_assignments(
    rows: &dyn Rows,
    job_row: &JobRow,
    rounds: &[RoundRow],
    violations: &mut Vec<String>,
) -> Result<(), RowsError> {
    let (prefix, mut found) = (keys::number(job_row.sequence), 0_u64);
    rows.scan(Table::Assignment, &prefix, &keys::after_prefix(&prefix), &mut |_, _| {
        found += 1;
        true
    })?;
    let counted: u64 = rounds.iter().map(|round| u64::from(round.assignments)).sum();
    if found != counted && !job_row.deleting {
        let id = &job_row.get_job().job_id;
        violations.push(format!("21: job {id} has {found} assignments, but its rounds count {counted}"));
    }
    Ok(())
}

/// The round had enough contributions when it was closed, and no more extensions than the job
/// allows.
fn check_seal(policy: &RoundPolicy, round: &RoundRow, name: &str, violations: &mut Vec<String>) {
    let least = if round.sealed_by == BY_DEADLINE { policy.minimum } else { policy.quorum };
    if round.phase != RoundPhase::ROUND_OPEN && round.accepted < least {
        violations.push(format!("6: {name} was sealed with {} of {least} contributions", round.accepted));
    }
    let extensions = round.extensions.checked_sub(round.extensions_before);
    if extensions.is_none_or(|extensions| extensions > policy.extensions_max) {
        violations
            .push(format!("6: {name} was extended {} times, {} before", round.extensions, round.extensions_before));
    }
}

fn check_model(
    policy: &RoundPolicy,
    round: &RoundRow,
    row: &ContributionRow,
    name: &str,
    violations: &mut Vec<String>,
) {
    let fits = (policy.oldest_model(round.round)..=round.round).contains(&row.model_version);
    if !row.digest.is_empty() && !fits {
        violations.push(format!("5: {name} holds shard {} over model {}", row.shard, row.model_version));
    }
}
