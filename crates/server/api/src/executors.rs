//! Shows the calls of Python's `Executor` on the jobs of its runners (decision 0076).
//!
//! The calls are keys, which `ml-code/src/raftgrid/executor` writes. Any member of the group can
//! write them, too, so keys that can't be read only count as missing.

use std::collections::BTreeMap;

use raftgrid_proto::groups::{group_of, key_prefix};
use raftgrid_proto::limits::{EXECUTOR_EXCEPTIONS_MAX, EXECUTOR_LABEL, EXECUTOR_POOLS_MAX};
use raftgrid_proto::v1::{ExceptionCount, ExecutorCalls, Job};
use raftgrid_state_machine::{Rows, views};
use serde::Deserialize;
use serde::de::IgnoredAny;

use crate::failure::Answer;
use crate::limits::EXECUTOR_JOBS_MAX;

/// The fields of a pool's work queue that people see.
#[derive(Deserialize)]
struct WorkQueue {
    /// The first call of each span, its end, and its batch.
    waiting: Vec<(u64, u64, u64)>,
    /// A span and a lease epoch for each runner. Only the first call of a span runs.
    claims: BTreeMap<String, ((u64, u64, u64), IgnoredAny)>,
    jobs: Vec<String>,
    finished: u64,
    failed: u64,
    exceptions: Vec<(String, u64)>,
}

fn executor_of(job: &Job) -> Option<&str> {
    let labels = job.get_spec().get_task().get_labels();
    labels.iter().find(|label| label.key == EXECUTOR_LABEL).map(|label| label.get_value())
}

/// Sets `job.calls` if the job has the runners of an executor that still exists.
pub(crate) fn add_calls(rows: &dyn Rows, job: &mut Job) -> Answer<()> {
    let Some(name) = executor_of(job) else { return Ok(()) };
    let group = group_of(&job.principal);
    let queues = work_queues(rows, &format!("{}executors/{name}/", key_prefix(group)))?;
    if !queues.is_empty() {
        let calls = ExecutorCalls {
            executor: name.to_owned(),
            listed_job: listed_job(rows, job, &queues)?,
            ..sum(&queues)
        };
        job.set_calls(calls);
    }
    Ok(())
}

/// Keeps one job for each executor, with its calls.
pub(crate) fn one_job_each(rows: &dyn Rows, jobs: Vec<Job>) -> Answer<Vec<Job>> {
    let mut listed = Vec::new();
    for mut job in jobs {
        add_calls(rows, &mut job)?;
        let is_listed = match job.calls.as_ref() {
            Some(calls) => calls.listed_job == job.job_id,
            None => executor_of(&job).is_none() || !job.phase.is_over(),
        };
        if is_listed {
            listed.push(job);
        }
    }
    Ok(listed)
}

fn work_queues(rows: &dyn Rows, prefix: &str) -> Answer<Vec<WorkQueue>> {
    let specs = format!("{prefix}specs/");
    let mut queues = Vec::new();
    for spec in views::list_kv(rows, None, &specs, &[], EXECUTOR_POOLS_MAX, false)?.keys {
        let pool = spec.key.strip_prefix(&specs).unwrap_or_default();
        let row = views::kv(rows, &format!("{prefix}{pool}/work_queue"))?;
        queues.extend(row.and_then(|row| serde_json::from_slice(&row.value).ok()));
    }
    Ok(queues)
}

/// Returns the newest job of the executor that hasn't ended, or else the newest one. `job` counts
/// even if no key names it, so that keys can't hide it.
fn listed_job(rows: &dyn Rows, job: &Job, queues: &[WorkQueue]) -> Answer<String> {
    let is_sibling = |other: &Job| {
        group_of(&other.principal) == group_of(&job.principal)
            && executor_of(other) == executor_of(job)
    };
    let named = queues.iter().flat_map(|queue| &queue.jobs).take(EXECUTOR_JOBS_MAX);
    let mut best = None;
    for name in named.chain([&job.job_id]) {
        if let Some(row) = views::job_row(rows, name)?.filter(|row| is_sibling(row.get_job())) {
            best = best.max(Some((!row.get_job().phase.is_over(), row.sequence, name)));
        }
    }
    Ok(best.map(|(_, _, name)| name.clone()).unwrap_or_default())
}

fn sum(queues: &[WorkQueue]) -> ExecutorCalls {
    let mut calls = ExecutorCalls::new();
    let mut exceptions: BTreeMap<&str, u64> = BTreeMap::new();
    for queue in queues {
        let spans = queue.waiting.iter().chain(queue.claims.values().map(|(span, _)| span));
        let lengths = spans.map(|(start, end, _)| end.saturating_sub(*start));
        let open = lengths.fold(0, u64::saturating_add);
        let running = queue.claims.len() as u64;
        calls.waiting = calls.waiting.saturating_add(open.saturating_sub(running));
        calls.running += running;
        calls.finished = calls.finished.saturating_add(queue.finished);
        calls.failed = calls.failed.saturating_add(queue.failed);
        for (text, count) in &queue.exceptions {
            let total = exceptions.entry(text).or_default();
            *total = total.saturating_add(*count);
        }
    }
    let mut exceptions = Vec::from_iter(exceptions);
    exceptions.sort_by_key(|(_, count)| std::cmp::Reverse(*count));
    let message = |(text, count): (&str, u64)| ExceptionCount {
        text: text.to_owned(),
        count,
        ..ExceptionCount::default()
    };
    calls.exceptions = exceptions.into_iter().take(EXECUTOR_EXCEPTIONS_MAX).map(message).collect();
    calls
}
