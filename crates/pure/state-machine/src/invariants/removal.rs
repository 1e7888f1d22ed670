//! Checks that a deleted job or task leaves nothing behind.

use std::collections::BTreeSet;

use raftgrid_proto::v1::{ArtifactRow, ArtifactState, JobRow, TaskRow};

use super::keys_of;
use crate::keys;
use crate::read;
use crate::rows::{Rows, RowsError, Table};
use crate::tables::{JobTable, TaskTable, is_over};

/// Invariant 21: every row that belongs to a job, task or schedule belongs to one that exists, and
/// the table `Retention` has all jobs and all ended tasks without a job.
pub(super) fn check(
    rows: &dyn Rows,
    tasks: &[TaskRow],
    violations: &mut Vec<String>,
) -> Result<(), RowsError> {
    let mut jobs = BTreeSet::new();
    let mut names = BTreeSet::new();
    let mut retention = BTreeSet::new();
    read::each(rows, Table::Job, &[], &[], |row: JobRow| {
        jobs.insert(row.sequence);
        names.insert(row.get_job().job_id.clone().into_bytes());
        retention.insert(JobTable::retention_key(&row));
        true
    })?;
    let ended = tasks.iter().filter(|row| row.job_sequence == 0 && is_over(row.get_task()));
    retention.extend(ended.map(TaskTable::retention_key));
    if retention != keys_of(rows, Table::Retention)? {
        violations.push("21: Retention doesn't match the jobs and tasks".to_owned());
    }
    if names != keys_of(rows, Table::JobById)? {
        violations.push("21: JobById doesn't match the jobs".to_owned());
    }
    for table in [
        Table::TaskByJob,
        Table::Round,
        Table::Assignment,
        Table::Contribution,
        Table::CurvePoint,
        Table::Failure,
        Table::ArrayChunk,
        Table::KeptRound,
    ] {
        let owners = keys_of(rows, table)?.into_iter().filter_map(|key| keys::first_number(&key));
        if let Some(job) = owners.into_iter().find(|job| !jobs.contains(job)) {
            violations.push(format!("21: {table:?} has rows of job {job}, which doesn't exist"));
        }
    }
    let logs: BTreeSet<u64> = tasks.iter().map(keys::log_sequence).collect();
    let pieces = keys_of(rows, Table::LogPiece)?;
    if !pieces.iter().filter_map(|key| keys::first_number(key)).all(|task| logs.contains(&task)) {
        violations.push("21: LogPiece has rows of a task that doesn't exist".to_owned());
    }
    let mut by_job = BTreeSet::new();
    read::each(rows, Table::Artifact, &[], &[], |row: ArtifactRow| {
        if row.job_sequence != 0 && row.state != ArtifactState::ARTIFACT_DELETING {
            by_job.insert(keys::pair(row.job_sequence, row.artifact_id));
            if !jobs.contains(&row.job_sequence) {
                violations.push(format!(
                    "21: artifact {} belongs to a job that doesn't exist",
                    row.artifact_id
                ));
            }
        }
        true
    })?;
    if by_job != keys_of(rows, Table::ArtifactByJob)? {
        violations.push("21: ArtifactByJob doesn't match the artifacts".to_owned());
    }
    check_references(rows, &jobs, tasks, violations)
}

fn check_references(
    rows: &dyn Rows,
    jobs: &BTreeSet<u64>,
    tasks: &[TaskRow],
    violations: &mut Vec<String>,
) -> Result<(), RowsError> {
    for key in keys_of(rows, Table::ArtifactReference)? {
        let kind = key.get(8).copied().unwrap_or_default();
        let id = key.get(9..).unwrap_or_default();
        let exists = match kind {
            b'j' => keys::last_number(id).is_some_and(|job| jobs.contains(&job)),
            b't' => keys::last_number(id)
                .is_some_and(|task| tasks.iter().any(|row| row.sequence == task)),
            b'k' => rows.get(Table::KeptRound, id)?.is_some(),
            b'r' => crate::read::artifact(rows, keys::last_number(id).unwrap_or_default())?
                .is_some_and(|row| {
                    row.has_lineage() && row.state == ArtifactState::ARTIFACT_COMMITTED
                }),
            b'c' => crate::read::artifact(rows, keys::last_number(id).unwrap_or_default())?
                .is_some_and(|row| row.chunks.contains(&keys::first_number(&key).unwrap_or(0))),
            _ => rows.get(Table::Schedule, id)?.is_some(),
        };
        if !exists {
            violations.push(format!(
                "21: {} is used by something that doesn't exist",
                keys::first_number(&key).unwrap_or_default()
            ));
        }
    }
    Ok(())
}
