//! Reads the state machine's views, and turns their errors into statuses.

use raftgrid_proto::v1::*;
use raftgrid_state_machine::Rows;
use raftgrid_state_machine::views::{self, EncodedTask, ListError, Order, TaskFilter};
pub(crate) use raftgrid_state_machine::views::{
    artifact_usage, artifact_versions, audit, element_counts, encoded_task, explain_task, get_node,
    job_checkpoints, job_curves, job_failures, job_ledger, job_replay, job_row, open_round,
    schedule_row, shown_tasks, task_checkpoints, task_row, waiting_task,
};

use crate::failure::{Answer, Failure, invalid};

/// Which tasks a page contains.
pub(crate) struct TaskPage<'a> {
    pub(crate) status: Option<TaskStatus>,
    /// "" for all tasks.
    pub(crate) job_id: &'a str,
    /// "" for all queues.
    pub(crate) queue: &'a str,
    /// `None` for all groups.
    pub(crate) group: Option<&'a str>,
    pub(crate) limit: usize,
    pub(crate) token: &'a [u8],
    pub(crate) newest_first: bool,
}

fn order(newest_first: bool) -> Order {
    if newest_first { Order::NewestFirst } else { Order::OldestFirst }
}

fn list_failure(error: ListError) -> Failure {
    match error {
        ListError::Token => invalid("page_token", "must be from an earlier page"),
        ListError::Rows(error) => error.into(),
    }
}

/// Whether the status is the last one of a task.
pub(crate) fn is_task_finished(status: TaskStatus) -> bool {
    match status {
        TaskStatus::COMPLETED | TaskStatus::FAILED => true,
        TaskStatus::PENDING | TaskStatus::ASSIGNED | TaskStatus::RUNNING => false,
    }
}

/// Shows the job as waiting if it has a task that it waits for.
pub(crate) fn set_waiting(job: &mut Job, task_id: Option<String>) {
    if task_id.is_some() && job.phase.has_work_left() {
        "waiting".clone_into(&mut job.status);
    }
    job.waiting_task = task_id.unwrap_or_default();
}

pub(crate) fn tasks(rows: &dyn Rows, page: TaskPage<'_>) -> Answer<(Vec<EncodedTask>, Vec<u8>)> {
    let job_id = (!page.job_id.is_empty()).then(|| page.job_id.to_owned());
    let queue = (!page.queue.is_empty()).then(|| page.queue.to_owned());
    let filter = TaskFilter {
        status: page.status,
        job_id,
        queue,
        group: page.group.map(str::to_owned),
        order: order(page.newest_first),
    };
    let found =
        views::list_encoded_tasks(rows, &filter, page.token, page.limit).map_err(list_failure)?;
    Ok((found.tasks, found.next_page_token))
}

pub(crate) fn nodes(rows: &dyn Rows, token: &[u8]) -> Answer<(Vec<Node>, Vec<u8>)> {
    let found = views::list_nodes(rows, token, 0).map_err(list_failure)?;
    Ok((found.nodes, found.next_page_token))
}

pub(crate) fn jobs(
    rows: &dyn Rows,
    group: Option<&str>,
    limit: usize,
    request: &ListJobsRequest,
) -> Answer<(Vec<Job>, Vec<u8>)> {
    let order = order(request.newest_first);
    let mut found =
        views::list_jobs(rows, group, &request.page_token, limit, order).map_err(list_failure)?;
    for job in found.jobs.iter_mut().filter(|job| request.with_waiting && !job.phase.is_over()) {
        if let Some(row) = job_row(rows, &job.job_id)? {
            set_waiting(job, waiting_task(rows, &row)?);
        }
    }
    Ok((found.jobs, found.next_page_token))
}

pub(crate) fn schedules(
    rows: &dyn Rows,
    group: Option<&str>,
    limit: usize,
    token: &[u8],
) -> Answer<(Vec<Schedule>, Vec<u8>)> {
    let found = views::list_schedules(rows, group, token, limit).map_err(list_failure)?;
    Ok((found.schedules, found.next_page_token))
}

/// Cluster time, in Unix milliseconds.
pub(crate) fn cluster_time_ms(rows: &dyn Rows) -> Answer<u64> {
    Ok(views::meta(rows)?.cluster_time_ms)
}

pub(crate) fn artifact(rows: &dyn Rows, artifact: &str) -> Answer<Option<ArtifactInfo>> {
    let Some(row) = views::find_artifact(rows, artifact)? else { return Ok(None) };
    Ok(Some(views::artifact_with_names(&row)))
}

/// Whether the artifact belongs to another group, which lets `group` read it.
pub(crate) fn is_shared(rows: &dyn Rows, info: &ArtifactInfo, group: &str) -> Answer<bool> {
    let is_foreign = raftgrid_proto::groups::group_of(&info.principal) != group;
    let id = info.artifact_id.parse().unwrap_or_default();
    Ok(is_foreign && views::is_shared_with(rows, id, group)?)
}

pub(crate) fn artifacts(
    rows: &dyn Rows,
    group: Option<&str>,
    limit: usize,
    token: &[u8],
    newest_first: bool,
) -> Answer<(Vec<ArtifactInfo>, Vec<u8>)> {
    let found = views::list_artifacts(rows, group, token, limit, order(newest_first))
        .map_err(list_failure)?;
    Ok((found.artifacts, found.next_page_token))
}

/// Returns the first round that was committed after `position`, or `None` if rounds after
/// `position` may have been deleted. Position 0 means the first round that is kept.
pub(crate) fn first_round_after(
    rows: &dyn Rows,
    job: &JobRow,
    position: u64,
) -> Answer<Option<u64>> {
    let first = job.get_job().get_first_round();
    let mut next = job.get_job().get_rounds_committed().max(first);
    while let Some(before) = next.checked_sub(1).filter(|before| *before >= first) {
        match views::round_of(rows, job.get_sequence(), before)? {
            Some(round) if round.get_committed_position() > position => next = before,
            Some(_) => break,
            None if position == 0 => break,
            None => return Ok(None),
        }
    }
    Ok(Some(next))
}

/// Returns at most `max` committed rounds from `from` on, or `None` if round `from` has been
/// deleted.
pub(crate) fn committed_rounds(
    rows: &dyn Rows,
    job: &JobRow,
    from: u64,
    max: usize,
) -> Answer<Option<Vec<RoundRow>>> {
    let end = job.get_job().get_rounds_committed().min(from.saturating_add(max as u64));
    let mut found = Vec::new();
    for number in from..end {
        match views::round_of(rows, job.get_sequence(), number)? {
            Some(round) => found.push(round),
            None if found.is_empty() => return Ok(None),
            None => break,
        }
    }
    Ok(Some(found))
}
