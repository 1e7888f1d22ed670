//! Shows the calls of a Python executor.

use raftgrid_proto::v1::{ExecutorCalls, Job};
use serde_json::{Value, json};

/// Returns the type that people see.
pub(super) fn job_type(job: &Job) -> &str {
    if job.has_calls() { "executor" } else { job.get_spec().get_field_type() }
}

fn counts(calls: &ExecutorCalls) -> String {
    let ExecutorCalls { waiting, running, finished, failed, .. } = calls;
    format!("{waiting} waiting, {running} running, {finished} finished, {failed} failed")
}

/// Returns the counts with the most frequent exception, for a row of a list.
pub(super) fn summary(calls: &ExecutorCalls) -> String {
    let exception = calls.exceptions.first().map(|it| format!(" ({})", it.text));
    format!("calls: {}{}", counts(calls), exception.unwrap_or_default())
}

/// Returns the lines of `job describe`.
pub(super) fn lines(calls: &ExecutorCalls) -> Vec<(&'static str, String)> {
    let mut lines = vec![("executor", calls.executor.clone()), ("calls", counts(calls))];
    let exceptions = calls.exceptions.iter();
    lines.extend(exceptions.map(|it| ("exception", format!("{} ({} in all)", it.text, it.count))));
    lines
}

pub(super) fn json(calls: &ExecutorCalls) -> Value {
    let exceptions = calls.exceptions.iter().map(|it| json!({"text": it.text, "count": it.count}));
    json!({
        "executor": calls.executor,
        "waiting": calls.waiting,
        "running": calls.running,
        "finished": calls.finished,
        "failed": calls.failed,
        "exceptions": exceptions.collect::<Value>(),
    })
}
