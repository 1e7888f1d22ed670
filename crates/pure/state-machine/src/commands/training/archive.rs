//! ArchiveRounds, and the archive of a train job: all its committed rounds, and the findings
//! against them.
//!
//! Each commit adds a row. The leader moves these rows into artifacts, and merges small artifacts
//! as a log-structured merge tree does. A job with an origin refers to the archive of that job, so
//! an archive counts its references.

use protobuf::Message;
use raftgrid_proto::v1::{
    ArchiveRounds, ArchiveRow, ArchiveSegment, ArtifactState, ContributionRow, Finding,
    FindingKind, JobRow, LedgerEntry, LedgerRound, RoundRow,
};
use serde_json::Value;

use crate::commands::artifacts::{artifact_deletion, uploads};
use crate::commands::lookup;
use crate::error::{Fault, Handled};
use crate::ledger::LEDGER_KIND;
use crate::limits::ARCHIVED_PER_COMMAND_MAX;
use crate::machine::Machine;
use crate::reply::{not_found, precondition};
use crate::round_policy::RoundPolicy;
use crate::rows::{RowsError, Table};
use crate::{keys, read, views};

fn get(machine: &Machine<'_>, job_sequence: u64) -> Result<ArchiveRow, RowsError> {
    read::archive(&machine.rows, job_sequence)?
        .ok_or_else(|| RowsError(format!("job {job_sequence} has no archive")))
}

fn put(machine: &mut Machine<'_>, archive: &ArchiveRow) {
    machine.put(Table::Archive, keys::number(archive.job_sequence), archive);
}

/// Gives a new train job its archive. `origin` has the rounds before its first one. The caller
/// writes the job.
pub(crate) fn create(
    machine: &mut Machine<'_>,
    job_row: &mut JobRow,
    origin: Option<&JobRow>,
) -> Result<(), Fault> {
    let mut archive = ArchiveRow {
        job_sequence: job_row.sequence,
        principal: job_row.get_job().principal.clone(),
        first_round: job_row.get_job().first_round,
        references: 1,
        ..ArchiveRow::default()
    };
    if let Some(origin) = origin {
        let mut parent = get(machine, origin.archive)?;
        while parent.first_round >= archive.first_round {
            parent = get(machine, parent.parent)?;
        }
        parent.references += 1;
        archive.parent = parent.job_sequence;
        put(machine, &parent);
    }
    put(machine, &archive);
    job_row.archive = archive.job_sequence;
    Ok(())
}

/// Adds a round that was committed.
pub(crate) fn add_round(
    machine: &mut Machine<'_>,
    job_row: &JobRow,
    round: &RoundRow,
    contributions: &[ContributionRow],
) -> Result<(), Fault> {
    let job = job_row.get_job();
    let row = LedgerRound {
        round: round.round,
        job_id: job.job_id.clone(),
        job_created_at_ms: job.created_at_ms,
        model_blake3: round.model_blake3.clone(),
        bundle_digest: round.bundle_digest.clone(),
        optimizer: job.optimizer.clone(),
        combine: job.combine.clone(),
        entries: contributions.iter().filter(|row| !row.digest.is_empty()).map(entry).collect(),
        expected: round.accepted.max(RoundPolicy::from_job(job_row).least(round)),
        update_digest: round.update_digest.clone(),
        chain_hash: round.chain_hash.clone(),
        is_migrated: round.is_migrated,
        ..LedgerRound::default()
    };
    machine.put(Table::ArchivedRound, keys::pair(job_row.archive, round.round), &row);
    let Some(text) = views::why_irreproducible(job_row) else { return Ok(()) };
    let kind = FindingKind::FINDING_IRREPRODUCIBLE;
    add_finding(machine, job_row, Finding { kind, round: round.round, text, ..Finding::default() })
}

fn entry(row: &ContributionRow) -> LedgerEntry {
    let description = row.get_description();
    let metrics: Value = serde_json::from_str(&description.metrics_json).unwrap_or_default();
    LedgerEntry {
        shard: row.shard,
        node_id: row.node_id.clone(),
        digest: row.digest.clone(),
        weight_bits: description.weight_bits,
        rows: description.rows.clone(),
        batches: description.batches.clone(),
        loss: metrics["loss"].as_number().map(ToString::to_string).unwrap_or_default(),
        norm: description.norm,
        ..LedgerEntry::default()
    }
}

/// Keeps the finding unless the same is known of this round or an earlier one.
pub(super) fn add_finding(
    machine: &mut Machine<'_>,
    job_row: &JobRow,
    finding: Finding,
) -> Result<(), Fault> {
    let mut archive = get(machine, job_row.archive)?;
    let is_same = |known: &Finding| known.kind == finding.kind && known.node_id == finding.node_id;
    if archive.findings.iter().any(|known| is_same(known) && known.round <= finding.round) {
        return Ok(());
    }
    archive.findings.retain(|known| !is_same(known));
    archive.findings.push(finding);
    put(machine, &archive);
    Ok(())
}

/// Forgets the findings against nodes, because the script has turned out to be their cause.
pub(super) fn acquit_nodes(machine: &mut Machine<'_>, job_row: &JobRow) -> Result<(), Fault> {
    let mut archive = get(machine, job_row.archive)?;
    archive.findings.retain(|known| known.kind != FindingKind::FINDING_FAULTY_NODE);
    put(machine, &archive);
    Ok(())
}

/// Replaces the oldest rows of an archive and its newest segments by one segment.
pub(crate) fn add_segment(machine: &mut Machine<'_>, command: &ArchiveRounds) -> Handled {
    let ArchiveRounds { job_sequence, first_round, end_round, artifact_id, .. } = *command;
    let mut archive = read::archive(&machine.rows, job_sequence)?
        .ok_or_else(|| not_found("archive", &job_sequence.to_string()))?;
    let first_row = views::first_archived_row(&archive);
    let rows_end = end_round.min(first_row + ARCHIVED_PER_COMMAND_MAX);
    let moved = views::archived_rows(&machine.rows, job_sequence, first_row..rows_end, u64::MAX)?;
    let mut segments = archive.take_segments().into_vec();
    let merged = segments.split_off(segments.partition_point(|it| it.first_round < first_round));
    let merged_bytes: u64 = merged.iter().map(|it| it.total_bytes).sum();
    let total_bytes = merged_bytes + u64::from(moved.compute_size());

    let mut artifact = lookup::artifact(machine, artifact_id)?;
    let is_contiguous = merged.first().map_or(first_row, |it| it.first_round) == first_round
        && moved.rounds.last().is_some_and(|last| last.round + 1 == end_round);
    let is_new = artifact.state == ArtifactState::ARTIFACT_BEGUN && artifact.kind == LEDGER_KIND;
    if !is_contiguous || !is_new || artifact.total_bytes != total_bytes {
        return Err(precondition(format!(
            "artifact {artifact_id} does not continue the archive of job {job_sequence}"
        )));
    }
    artifact.is_archive = true;
    artifact.principal.clone_from(&archive.principal);
    uploads::commit_by_receipts(machine, artifact, command.get_receipts())?;
    for round in first_row..end_round {
        machine.delete(Table::ArchivedRound, keys::pair(job_sequence, round));
    }
    merged.iter().try_for_each(|segment| delete_segment(machine, segment))?;
    segments.push(ArchiveSegment {
        first_round,
        end_round,
        artifact_id,
        total_bytes,
        ..ArchiveSegment::default()
    });
    archive.segments = segments.into();
    put(machine, &archive);
    Ok(machine.ok())
}

fn delete_segment(machine: &mut Machine<'_>, segment: &ArchiveSegment) -> Result<(), Fault> {
    let Some(mut row) = read::artifact(&machine.rows, segment.artifact_id)? else { return Ok(()) };
    row.is_archive = false;
    artifact_deletion::release(machine, row)
}

/// Ends the reference of a job that is being deleted, and deletes up to `left` rows of archives
/// that have no other. Returns whether that was all. The caller writes the job.
pub(crate) fn release(
    machine: &mut Machine<'_>,
    job_row: &mut JobRow,
    left: &mut usize,
) -> Result<bool, Fault> {
    while job_row.archive != 0 {
        let mut archive = get(machine, job_row.archive)?;
        if archive.references > 1 {
            archive.references -= 1;
            put(machine, &archive);
            job_row.archive = 0;
        } else if empty(machine, &mut archive, left)? {
            machine.delete(Table::Archive, keys::number(archive.job_sequence));
            // The job takes over the reference to the parent.
            job_row.archive = archive.parent;
        } else {
            put(machine, &archive);
            return Ok(false);
        }
    }
    Ok(true)
}

/// Deletes up to `left` rounds and segments. Returns whether the archive's own row may follow.
fn empty(
    machine: &mut Machine<'_>,
    archive: &mut ArchiveRow,
    left: &mut usize,
) -> Result<bool, Fault> {
    let prefix = keys::number(archive.job_sequence);
    let mut rounds = Vec::new();
    let end = keys::after_prefix(&prefix);
    read::each(&machine.rows, Table::ArchivedRound, &prefix, &end, |row: LedgerRound| {
        rounds.push(row.round);
        rounds.len() < *left
    })?;
    while *left > 0 {
        *left -= 1;
        if let Some(round) = rounds.pop() {
            machine.delete(Table::ArchivedRound, keys::pair(archive.job_sequence, round));
        } else if let Some(segment) = archive.segments.pop() {
            delete_segment(machine, &segment)?;
        } else {
            return Ok(true);
        }
    }
    Ok(false)
}
