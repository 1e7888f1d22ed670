//! Jobs, their rounds and their ledger.

use protobuf::Message;
use raftgrid_proto::trainers;
use raftgrid_proto::v1::{
    AssignmentRow, ContributionRow, ElementCounts, Job, JobPhase, JobRow, RoundRow, Task, TaskRow,
};

use crate::commands::jobs::arrays;
use crate::commands::training::init_role;
use crate::keys;
use crate::ledger::{RoundInputs, round_inputs_hash};
use crate::limits::{ELEMENTS_PER_COMMAND_MAX, LEDGER_ROUNDS};
use crate::read;
use crate::rows::{Rows, RowsError, Table};
use crate::tables::is_over;
use crate::views::{Cursor, ListError, Order, PageSize, is_in_group, page_rows};

/// A page of jobs.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct JobPage {
    /// The jobs.
    pub jobs: Vec<Job>,
    /// Token of the next page. Empty: this is the last page.
    pub next_page_token: Vec<u8>,
}

/// The job, or `None` if it doesn't exist.
pub fn get_job(rows: &dyn Rows, job_id: &str) -> Result<Option<Job>, RowsError> {
    Ok(read::job_by_id(rows, job_id)?.map(|mut row| row.take_job()))
}

/// The row of the job, or `None` if it doesn't exist.
pub fn job_row(rows: &dyn Rows, job_id: &str) -> Result<Option<JobRow>, RowsError> {
    read::job_by_id(rows, job_id)
}

/// The row of the job with this sequence, as in `TaskRow.job_sequence`.
pub fn job_row_by_sequence(
    rows: &dyn Rows,
    job_sequence: u64,
) -> Result<Option<JobRow>, RowsError> {
    read::job(rows, job_sequence)
}

/// Returns the trainer that should make the first model: the init task if it has a lease, otherwise
/// the first trainer with one. The first model that arrives counts, from any trainer.
pub fn first_model_maker(rows: &dyn Rows, job_row: &JobRow) -> Result<Option<String>, RowsError> {
    init_role::current(rows, job_row)
}

/// Visits the rows of jobs, oldest first, until `visit` returns false. Leaves out jobs that are
/// being deleted.
pub fn job_rows(rows: &dyn Rows, mut visit: impl FnMut(JobRow) -> bool) -> Result<(), RowsError> {
    read::each(rows, Table::Job, &[], &[], |row: JobRow| row.deleting || visit(row))
}

/// A page of at most `limit` jobs. 0 means the maximum.
pub fn list_jobs(
    rows: &dyn Rows,
    group: Option<&str>,
    token: &[u8],
    limit: usize,
    order: Order,
) -> Result<JobPage, ListError> {
    let cursor = Cursor::new(token, order)?;
    let limit = page_rows(limit);
    let mut page = JobPage::default();
    let mut size = PageSize::default();
    let mut last = 0;
    cursor.each(rows, Table::Job, |mut row: JobRow| {
        if row.deleting || !is_in_group(&row.get_job().principal, group) {
            return true;
        }
        if !size.add(row.get_job().compute_size() as usize, limit) {
            page.next_page_token = keys::number(last);
            return false;
        }
        last = row.sequence;
        page.jobs.push(row.take_job());
        true
    })?;
    Ok(page)
}

/// The tasks to show with a job, oldest first. For an array, only the elements that haven't ended.
pub fn shown_tasks(rows: &dyn Rows, job: &JobRow) -> Result<Vec<Task>, RowsError> {
    Ok(shown_rows(rows, job)?.into_iter().map(|mut row| row.take_task()).collect())
}

fn shown_rows(rows: &dyn Rows, job: &JobRow) -> Result<Vec<TaskRow>, RowsError> {
    match arrays::is_array(job.get_job().get_spec()) {
        true => read::open_elements(rows, job.sequence),
        false => read::tasks_of_job(rows, job.sequence),
    }
}

/// Returns the train job that a task stands for, if it has started.
fn training_of(rows: &dyn Rows, row: &TaskRow) -> Result<Option<JobRow>, RowsError> {
    if row.get_task().train.is_empty() {
        return Ok(None);
    }
    Ok(read::job_by_id(rows, &row.get_task().task_id)?
        .filter(|job| job.parent_sequence == row.job_sequence))
}

/// If the job could go on but none of its tasks has a node, returns the task that shows why. The
/// trainers of its trainings count as its own tasks.
pub fn waiting_task(rows: &dyn Rows, job: &JobRow) -> Result<Option<String>, RowsError> {
    let is_active = |job: &JobRow| {
        matches!(
            job.get_job().phase,
            JobPhase::JOB_INIT | JobPhase::JOB_RUNNING | JobPhase::JOB_STORING
        )
    };
    let mut open = if is_active(job) { shown_rows(rows, job)? } else { Vec::new() };
    let needs_all_trainers = job.get_job().pins_shards && !job.get_job().is_elastic();
    if needs_all_trainers {
        open.retain(|row| trainers::is_essential(job.get_job(), &row.get_task().task_id));
    }
    let mut cause = None;
    while let Some(mut row) = open.pop() {
        if row.open_epoch != 0 && !needs_all_trainers {
            return Ok(None);
        }
        if row.open_epoch != 0 || is_over(row.get_task()) {
            continue;
        }
        if let Some(training) = training_of(rows, &row)? {
            open.extend(shown_rows(rows, &training)?);
            continue;
        }
        // A blocked task only waits for another one, and one that has had a node probably gets one
        // again.
        let rank = (row.unmet > 0, row.get_task().attempt, row.sequence, row.take_task().task_id);
        cause = cause.into_iter().chain([rank]).min();
    }
    Ok(cause.map(|(.., task_id)| task_id))
}

/// Counts the elements of an array. Returns `None` for other jobs.
pub fn element_counts(rows: &dyn Rows, job: &JobRow) -> Result<Option<ElementCounts>, RowsError> {
    let spec = job.get_job().get_spec();
    if !arrays::is_array(spec) {
        return Ok(None);
    }
    let open = read::open_elements(rows, job.sequence)?;
    let mut running = 0;
    for row in &open {
        let trainers = training_of(rows, row)?
            .map(|training| shown_rows(rows, &training))
            .transpose()?
            .unwrap_or_default();
        running += u64::from(trainers.iter().chain([row]).any(|row| row.open_epoch != 0));
    }
    let count = u64::from(arrays::element_count(spec));
    let tasks_yet = u64::from(job.next_element);
    Ok(Some(ElementCounts {
        count,
        waiting: count.saturating_sub(tasks_yet) + job.retry_left + open.len() as u64 - running,
        running,
        completed: job.elements_completed,
        failed: job.elements_failed.saturating_sub(job.retry_left),
        ..ElementCounts::default()
    }))
}

/// The next elements that can become tasks, as (from, count, generation) of `MaterializeElements`.
/// `None` if there are none now.
pub fn next_elements(job: &JobRow) -> Option<(u32, u32, u32)> {
    let spec = job.get_job().get_spec();
    if !arrays::is_array(spec) || job.get_job().phase != JobPhase::JOB_RUNNING {
        return None;
    }
    let open = u32::try_from(job.open_tasks).unwrap_or(u32::MAX);
    let room = arrays::window(spec).saturating_sub(open).min(ELEMENTS_PER_COMMAND_MAX);
    let (from, left) = match job.retry_left {
        0 => (
            job.next_element,
            u64::from(arrays::element_count(spec).saturating_sub(job.next_element)),
        ),
        left => (job.retry_from, left),
    };
    (room > 0 && left > 0).then_some((from, room, job.retry_generation))
}

/// A round of a job, or `None` if it isn't open yet or the ledger no longer has it.
pub fn get_round(rows: &dyn Rows, job_id: &str, round: u64) -> Result<Option<RoundRow>, RowsError> {
    match read::job_by_id(rows, job_id)? {
        Some(job) => read::round(rows, job.sequence, round),
        None => Ok(None),
    }
}

/// Like `get_round`, by the job's sequence.
pub fn round_of(
    rows: &dyn Rows,
    job_sequence: u64,
    round: u64,
) -> Result<Option<RoundRow>, RowsError> {
    read::round(rows, job_sequence, round)
}

/// The assignments of a round, the oldest first.
pub fn assignments(
    rows: &dyn Rows,
    job_sequence: u64,
    round: u64,
) -> Result<Vec<AssignmentRow>, RowsError> {
    read::assignments(rows, job_sequence, round)
}

/// Like `assignments`, but reads only those with this lease epoch.
pub fn assignments_of_epoch(
    rows: &dyn Rows,
    job_sequence: u64,
    round: u64,
    epoch: u64,
) -> Result<Vec<AssignmentRow>, RowsError> {
    read::assignments_with_prefix(rows, &keys::epoch_assignments(job_sequence, round, epoch))
}

/// The last accepted contribution of a shard before `round`, which names the shard's state. If
/// there is none, the row has only the states of the job's origin.
pub fn previous_contribution(
    rows: &dyn Rows,
    job: &JobRow,
    round: u64,
    shard: u32,
) -> Result<ContributionRow, RowsError> {
    let oldest = job.get_job().rounds_committed.saturating_sub(LEDGER_ROUNDS);
    for before in (oldest..round).rev() {
        let row = read::contribution(rows, job.sequence, before, shard)?;
        if let Some(row) = row.filter(|row| !row.digest.is_empty()) {
            return Ok(row);
        }
    }
    if let Some(idle) = job.idle_shards.iter().find(|idle| idle.shard == shard) {
        return Ok(idle.clone());
    }
    let mut row = ContributionRow::default();
    if let Some(origin) = read::origin(rows, job)? {
        let description = row.mut_description();
        description.shard_state_artifact = origin
            .shards
            .get(shard as usize)
            .map(|it| it.state_artifact.clone())
            .unwrap_or_default();
    }
    Ok(row)
}

/// What the pinned shards have sent to each other at the end of the round before `round`.
pub fn sync_messages(rows: &dyn Rows, job: &JobRow, round: u64) -> Result<Vec<Vec<u8>>, RowsError> {
    let Some(before) = round.checked_sub(1).filter(|_| job.get_job().pins_shards) else {
        return Ok(Vec::new());
    };
    let mut accepted = read::contributions(rows, job.sequence, before)?;
    accepted.retain(|row| !row.digest.is_empty());
    Ok(accepted.into_iter().map(|mut row| row.take_description().sync_message).collect())
}

/// The row of a shard in a round.
pub fn contribution_of(
    rows: &dyn Rows,
    job_sequence: u64,
    round: u64,
    shard: u32,
) -> Result<Option<ContributionRow>, RowsError> {
    read::contribution(rows, job_sequence, round, shard)
}

/// The contribution rows of a round, in shard order. A row with an empty digest has only refused
/// results.
pub fn contributions(
    rows: &dyn Rows,
    job_id: &str,
    round: u64,
) -> Result<Vec<ContributionRow>, RowsError> {
    match read::job_by_id(rows, job_id)? {
        Some(job) => read::contributions(rows, job.sequence, round),
        None => Ok(Vec::new()),
    }
}

/// The inputs hash that the `CommitModel` after this round must have, once the round is closed.
pub fn expected_inputs_hash(
    rows: &dyn Rows,
    job_id: &str,
    round: u64,
) -> Result<Option<[u8; 32]>, RowsError> {
    let Some(job_row) = read::job_by_id(rows, job_id)? else { return Ok(None) };
    let Some(round_row) = read::round(rows, job_row.sequence, round)? else { return Ok(None) };
    let contributions = read::contributions(rows, job_row.sequence, round)?;
    Ok(Some(round_inputs_hash(&RoundInputs::from_rows(&job_row, &round_row, &contributions))))
}
