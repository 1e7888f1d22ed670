//! Records the references to each artifact. Jobs, tasks and schedules name artifacts in their
//! specs, and derived artifacts name them in their lineage. An artifact stays until its last
//! reference is gone.
//!
//! A key has three parts: the artifact's id, a byte for the kind of reference, and the id of the
//! job, task, schedule or derived artifact. The rows have no value.

use crate::keys;
use crate::limits::REFERENCES_READ_MAX;
use crate::machine::Machine;
use crate::read;
use crate::rows::{Rows, RowsError, Table};
use crate::tables::is_over;

/// What names an artifact in its spec or lineage.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reference<'a> {
    /// The sequence of a job.
    Job(u64),
    /// The sequence of a task without a job.
    Task(u64),
    /// The id of a schedule.
    Schedule(&'a str),
    /// The id of a derived artifact.
    Lineage(u64),
    /// The sequence of a job, and a round that it keeps.
    KeptRound(u64, u64),
    /// The id of a tree, of one of its pages, or of a snapshot's manifest.
    Snapshot(u64),
}

const JOB: u8 = b'j';
const TASK: u8 = b't';
const SCHEDULE: u8 = b's';
const LINEAGE: u8 = b'r';
const KEPT_ROUND: u8 = b'k';
const SNAPSHOT: u8 = b'c';

impl Reference<'_> {
    fn key(self, artifact_id: u64) -> Vec<u8> {
        let (kind, id) = match self {
            Reference::Job(sequence) => (JOB, keys::number(sequence)),
            Reference::Task(sequence) => (TASK, keys::number(sequence)),
            Reference::Schedule(id) => (SCHEDULE, id.as_bytes().to_vec()),
            Reference::Lineage(id) => (LINEAGE, keys::number(id)),
            Reference::KeptRound(sequence, round) => (KEPT_ROUND, keys::pair(sequence, round)),
            Reference::Snapshot(id) => (SNAPSHOT, keys::number(id)),
        };
        [&keys::number(artifact_id)[..], &[kind], &id].concat()
    }
}

pub(crate) struct ArtifactReferences;

impl ArtifactReferences {
    /// Returns the id that stands for the name `JOB/model` of a job. No artifact has such an id.
    pub(crate) fn models_of(job_sequence: u64) -> u64 {
        (1 << 63) | job_sequence
    }

    pub(crate) fn add(machine: &mut Machine<'_>, artifact_id: u64, reference: Reference<'_>) {
        machine.put_bytes(Table::ArtifactReference, reference.key(artifact_id), Vec::new());
    }

    /// Returns whether the reference was there.
    pub(crate) fn remove(
        machine: &mut Machine<'_>,
        artifact_id: u64,
        reference: Reference<'_>,
    ) -> Result<bool, RowsError> {
        let existed = Self::has(&machine.rows, artifact_id, reference)?;
        if existed {
            machine.delete(Table::ArtifactReference, reference.key(artifact_id));
        }
        Ok(existed)
    }

    pub(crate) fn has(
        rows: &dyn Rows,
        artifact_id: u64,
        reference: Reference<'_>,
    ) -> Result<bool, RowsError> {
        Ok(rows.get(Table::ArtifactReference, &reference.key(artifact_id))?.is_some())
    }

    pub(crate) fn exist(rows: &dyn Rows, artifact_id: u64) -> Result<bool, RowsError> {
        Ok(first_key(rows, &keys::number(artifact_id))?.is_some())
    }

    /// Returns a derived artifact that is computed from this one.
    pub(crate) fn find_lineage(
        rows: &dyn Rows,
        artifact_id: u64,
    ) -> Result<Option<u64>, RowsError> {
        Self::find(rows, artifact_id, LINEAGE)
    }

    /// Returns up to `most` pages and trees that keep this chunk, the newest first.
    pub(crate) fn pages_above(
        rows: &dyn Rows,
        artifact_id: u64,
        most: usize,
    ) -> Result<Vec<u64>, RowsError> {
        let prefix = [&keys::number(artifact_id)[..], &[SNAPSHOT]].concat();
        let end = keys::after_prefix(&prefix);
        let mut pages = Vec::new();
        rows.scan_back(Table::ArtifactReference, &prefix, &end, &mut |key, _| {
            pages.extend(keys::last_number(key));
            pages.len() < most
        })?;
        Ok(pages)
    }

    pub(crate) fn is_in_kept_round(rows: &dyn Rows, artifact_id: u64) -> Result<bool, RowsError> {
        Ok(Self::find(rows, artifact_id, KEPT_ROUND)?.is_some())
    }

    fn find(rows: &dyn Rows, artifact_id: u64, kind: u8) -> Result<Option<u64>, RowsError> {
        let prefix = [&keys::number(artifact_id)[..], &[kind]].concat();
        Ok(first_key(rows, &prefix)?.and_then(|key| keys::last_number(&key)))
    }

    /// Describes a reference that still needs the artifact: a schedule, or a job or task that
    /// hasn't ended.
    pub(crate) fn find_live(
        rows: &dyn Rows,
        artifact_id: u64,
    ) -> Result<Option<String>, RowsError> {
        let prefix = keys::number(artifact_id);
        let mut references = Vec::new();
        rows.scan_back(
            Table::ArtifactReference,
            &prefix,
            &keys::after_prefix(&prefix),
            &mut |key, _| {
                references.push(key[prefix.len()..].to_vec());
                references.len() <= REFERENCES_READ_MAX
            },
        )?;
        if references.len() > REFERENCES_READ_MAX {
            return Ok(Some(format!("one of more than {REFERENCES_READ_MAX} jobs and tasks")));
        }
        for reference in &references {
            let (kind, id) = reference.split_at(1);
            let live = match kind[0] {
                SCHEDULE => Some(format!("schedule {}", String::from_utf8_lossy(id))),
                LINEAGE => None,
                SNAPSHOT => keys::last_number(id).map(|id| format!("snapshot {id}")),
                JOB | KEPT_ROUND => describe_live_job(rows, id)?,
                _ => describe_live_task(rows, id)?,
            };
            if live.is_some() {
                return Ok(live);
            }
        }
        Ok(None)
    }
}

fn first_key(rows: &dyn Rows, prefix: &[u8]) -> Result<Option<Vec<u8>>, RowsError> {
    let mut found = None;
    rows.scan(Table::ArtifactReference, prefix, &keys::after_prefix(prefix), &mut |key, _| {
        found = Some(key.to_vec());
        false
    })?;
    Ok(found)
}

/// Returns `None` if the job has ended or is gone.
fn describe_live_job(rows: &dyn Rows, id: &[u8]) -> Result<Option<String>, RowsError> {
    let Some(sequence) = keys::first_number(id) else { return Ok(None) };
    let Some(row) = read::job(rows, sequence)? else { return Ok(None) };
    let job = row.get_job();
    let is_live = !job.phase.is_over();
    Ok(is_live.then(|| format!("job {}", job.job_id)))
}

/// Returns `None` if the task has ended or is gone.
fn describe_live_task(rows: &dyn Rows, id: &[u8]) -> Result<Option<String>, RowsError> {
    let Some(sequence) = keys::last_number(id) else { return Ok(None) };
    let Some(row) = read::task(rows, sequence)? else { return Ok(None) };
    let task = row.get_task();
    let is_live = !is_over(task);
    Ok(is_live.then(|| format!("task {}", task.task_id)))
}
