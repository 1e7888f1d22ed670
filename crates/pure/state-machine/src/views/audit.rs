//! The audit of a train job: whether its ledger is complete, and whether its model is reproducible.
//!
//! The newest rounds are checked here, row by row. The client checks all rounds in the archive.

use std::collections::BTreeSet;

use raftgrid_base::hex;
use raftgrid_proto::pins;
use raftgrid_proto::v1::{
    ArtifactState, AuditJobResponse, Contribution, ContributionRow, JobRow, Label, RefusedResult,
    RoundPhase, RoundRow,
};

use crate::keys;
use crate::ledger::{RoundInputs, chain_hash, round_inputs_hash};
use crate::read;
use crate::round_policy::RoundPolicy;
use crate::rows::{Rows, RowsError, Table};
use crate::views::{archive, data_rows, verdict};

/// The rounds that the ledger still has.
#[derive(Default)]
struct LedgerScan {
    /// Contributions that the committed rounds must have.
    expected: u64,
    /// Contributions that the rounds had when they were closed.
    sealed: u64,
    /// Contributions in the ledger.
    accepted: u64,
    /// Accepted contributions whose bytes were deleted too early.
    gone: u64,
    duplicated: u64,
    /// Whether the hash chain matches the rows.
    verified: bool,
    verified_from_round: u64,
    /// Rounds with a gradient of each shard. Empty if each round waits for all shards.
    shard_rounds: Vec<u64>,
}

/// Audits a job. Returns `None` if it doesn't exist. Jobs of other types have an empty ledger.
pub fn audit(
    rows: &dyn Rows,
    job_id: &str,
    with_contributions: bool,
) -> Result<Option<AuditJobResponse>, RowsError> {
    let Some(job_row) = read::job_by_id(rows, job_id)? else { return Ok(None) };
    let job = job_row.get_job();
    let scan = scan_ledger(rows, &job_row)?;
    let contributions =
        if with_contributions { contributions(rows, &job_row)? } else { Vec::new() };
    // Contributions to older committed rounds.
    let pruned = job_row.sealed_contributions.saturating_sub(scan.sealed);
    let expected = scan.expected + pruned;
    let accepted = scan.accepted + pruned;
    let findings = archive::findings(rows, &job_row)?;
    let comparisons = verdict::comparisons(rows, &job_row)?;
    let (reproducible, reason) = verdict::reproducible(&job_row, &comparisons, &findings);
    // A private job draws its rows at random, so the cursors don't say which rows it used.
    let is_private = job.get_spec().get_train().private;
    let used_rows =
        if is_private { None } else { data_rows::audit(rows, &job_row, scan.verified_from_round)? };
    Ok(Some(AuditJobResponse {
        job_id: job_id.to_owned(),
        phase: job.phase,
        rounds_committed: job.rounds_committed,
        expected,
        accepted,
        lost: expected.saturating_sub(accepted) + scan.gone,
        duplicated: scan.duplicated,
        refused_duplicates: job.duplicates,
        stale: job.stale,
        rejected: job.rejected,
        mismatches: comparisons.different,
        compared: comparisons.equal,
        reproducible: reproducible.to_owned(),
        reproducible_reason: reason,
        model_digest: job.model_digest.clone(),
        model_version: job.model_version,
        ledger_hash: job.ledger_hash.clone(),
        ledger_hash_verified: scan.verified,
        verified_from_round: scan.verified_from_round,
        contributions: contributions.into(),
        retained_from_round: job_row.retained_from_round,
        is_train_job: job.get_spec().has_train(),
        rounds_by_deadline: job.rounds_by_deadline,
        rounds_by_absence: job.rounds_by_absence,
        extensions: job.extensions,
        shard_rounds: scan.shard_rounds,
        rows: used_rows.into(),
        lineage: job.lineage.clone(),
        environments: job.pins.iter().map(environment).collect(),
        within_tolerance: comparisons.within_tolerance,
        created_at_ms: job.created_at_ms,
        kept_rounds: job.kept_rounds.clone(),
        findings: findings.into(),
        skipped: job.skipped,
        ..AuditJobResponse::default()
    }))
}

/// The number of contributions that a committed round must have.
fn expected_contributions(job_row: &JobRow, round: Option<&RoundRow>) -> u64 {
    let policy = RoundPolicy::from_job(job_row);
    let least = round.map_or(policy.quorum, |round| policy.least(round));
    u64::from(round.map_or(0, |round| round.accepted).max(least))
}

fn scan_ledger(rows: &dyn Rows, job_row: &JobRow) -> Result<LedgerScan, RowsError> {
    let job = job_row.get_job();
    let policy = RoundPolicy::from_job(job_row);
    let counted_shards = if policy.closes_early() { policy.shards as usize } else { 0 };
    let mut scan = LedgerScan {
        verified: true,
        shard_rounds: vec![0; counted_shards],
        ..LedgerScan::default()
    };
    let first = first_whole_round(rows, job_row)?;
    scan.verified_from_round = first;
    let mut chain = match first.checked_sub(1) {
        None => Vec::new(),
        Some(_) if first == job.first_round => {
            read::origin(rows, job_row)?.unwrap_or_default().ledger_hash
        }
        Some(before) => read::round(rows, job_row.sequence, before)?
            .map(|row| row.chain_hash)
            .unwrap_or_default(),
    };
    let mut artifacts = BTreeSet::new();
    for number in first..job.rounds_committed {
        let contributions = read::contributions(rows, job_row.sequence, number)?;
        let accepted = contributions.iter().filter(|row| !row.digest.is_empty());
        for row in accepted {
            scan.accepted += 1;
            if let Some(rounds) = scan.shard_rounds.get_mut(row.shard as usize) {
                *rounds += 1;
            }
            if row.artifact_id == 0 {
                // A worker has held the bytes. They are a part of the round's update.
                continue;
            }
            // A shard can't have two rows, but the same artifact could count for two shards.
            scan.duplicated += u64::from(!artifacts.insert(row.artifact_id));
            if number >= job_row.retained_from_round {
                let kept = read::artifact(rows, row.artifact_id)?;
                let kept = kept.is_some_and(|row| row.state == ArtifactState::ARTIFACT_COMMITTED);
                scan.gone += u64::from(!kept);
            }
        }
        let round = read::round(rows, job_row.sequence, number)?;
        scan.expected += expected_contributions(job_row, round.as_ref());
        scan.sealed += round.as_ref().map_or(0, |round| u64::from(round.accepted));
        match round {
            Some(round) => chain = link(job_row, &round, &contributions, chain, &mut scan.verified),
            None => scan.verified = false,
        }
    }
    scan.verified &= chain == job.ledger_hash;
    Ok(scan)
}

/// Returns the first round that the ledger has completely. Of the round before it, only the row is
/// left, because the hash chain continues from it.
fn first_whole_round(rows: &dyn Rows, job_row: &JobRow) -> Result<u64, RowsError> {
    let prefix = keys::number(job_row.sequence);
    let mut first = None;
    read::each(rows, Table::Round, &prefix, &keys::after_prefix(&prefix), |row: RoundRow| {
        first = Some(row.round);
        false
    })?;
    let job = job_row.get_job();
    let start = job.first_round.min(job.rounds_committed);
    Ok(match first.filter(|first| *first > start) {
        None => start + u64::from(job.rounds_committed > start + crate::limits::LEDGER_ROUNDS),
        Some(anchor) => anchor + 1,
    })
}

/// Computes the next hash of the chain, and compares the round with it.
fn link(
    job_row: &JobRow,
    round: &RoundRow,
    contributions: &[ContributionRow],
    chain: Vec<u8>,
    verified: &mut bool,
) -> Vec<u8> {
    let hash = match round.is_migrated {
        true => round.inputs_hash.clone(),
        false => round_inputs_hash(&RoundInputs::from_rows(job_row, round, contributions)).to_vec(),
    };
    let next = chain_hash(&chain, &hash, &round.update_digest).to_vec();
    *verified &= round.phase == RoundPhase::ROUND_COMMITTED
        && round.inputs_hash == hash
        && round.chain_hash == next;
    next
}

/// Returns the results of the newest rounds, also of those that aren't committed yet.
fn contributions(rows: &dyn Rows, job_row: &JobRow) -> Result<Vec<Contribution>, RowsError> {
    let prefix = keys::number(job_row.sequence);
    let end = keys::after_prefix(&prefix);
    let mut found = Vec::new();
    read::each(rows, Table::Contribution, &prefix, &end, |row: ContributionRow| {
        if !row.digest.is_empty() {
            found.push(accepted(&row));
        }
        found.extend(row.refused.iter().map(|result| refused(&row, result)));
        true
    })?;
    Ok(found)
}

fn accepted(row: &ContributionRow) -> Contribution {
    Contribution {
        round: row.round,
        shard: row.shard,
        node_id: row.node_id.clone(),
        task_id: row.task_id.clone(),
        attempt: row.attempt,
        digest: row.digest.clone(),
        weight: f64::from_bits(row.get_description().weight_bits),
        artifact: if row.artifact_id == 0 { String::new() } else { row.artifact_id.to_string() },
        outcome: if row.has_holder() { "OFFERED" } else { "ACCEPTED" }.to_owned(),
        platform_fingerprint: row.get_description().platform_fingerprint.clone(),
        ..Contribution::default()
    }
}

fn refused(row: &ContributionRow, result: &RefusedResult) -> Contribution {
    Contribution {
        round: row.round,
        shard: row.shard,
        node_id: result.node_id.clone(),
        task_id: result.task_id.clone(),
        attempt: result.attempt,
        digest: result.digest.clone(),
        outcome: result.outcome.clone(),
        reason: result.reason.clone(),
        ..Contribution::default()
    }
}

/// Describes a pin in one line.
fn environment(pin: &Label) -> String {
    match pin.key.starts_with(pins::IMAGE) {
        true => format!("image {}", pin.value),
        false if pin.value.starts_with("sha256:") => format!("uv.lock {}", pin.value),
        false => format!(
            "packages sha256:{}",
            hex::encode(&crate::text_limits::sha256(pin.value.as_bytes()))
        ),
    }
}
