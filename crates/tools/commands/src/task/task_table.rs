//! Lists of tasks, as `task ls`, `job describe` and `node describe` print them.

use raftgrid_client::Client;
use raftgrid_proto::v1::{ListTasksRequest, Task};
use raftgrid_terminal::failure::Result;
use raftgrid_terminal::output::{ago, json_or_text, word};
use serde_json::{Value, json};

/// Tasks in one answer of the cluster.
const PAGE_TASKS: i32 = 1_000;

pub(crate) const HEADERS: &[&str] =
    &["task", "type", "status", "phase", "node", "attempt", "created", "reason"];

/// Returns up to `limit` tasks, and whether there are more.
pub(crate) fn list(
    client: &Client,
    mut request: ListTasksRequest,
    limit: usize,
) -> Result<(Vec<Task>, bool)> {
    // Only one more task proves that there are more. The next page may have only those of other
    // groups.
    request.set_limit(i32::try_from(limit.saturating_add(1)).unwrap_or(PAGE_TASKS).min(PAGE_TASKS));
    let mut tasks = Vec::new();
    loop {
        let mut page = client.list_tasks(&request)?;
        tasks.extend(page.take_tasks());
        let token = page.take_next_page_token();
        let last = token.is_empty() || token == request.get_page_token();
        if last || tasks.len() > limit {
            break;
        }
        request.set_page_token(token);
        request.set_limit(PAGE_TASKS);
    }
    let more = tasks.len() > limit;
    tasks.truncate(limit);
    Ok((tasks, more))
}

pub(crate) fn row(task: &Task) -> Vec<String> {
    let reason = if task.get_failure_reason().is_empty() {
        task.get_pending_reason()
    } else {
        task.get_failure_reason()
    };
    vec![
        task.get_task_id().to_owned(),
        task.get_task_type().to_owned(),
        word(task.get_status(), ""),
        word(task.get_phase(), "PHASE_"),
        task.get_assigned_node_id().to_owned(),
        task.get_attempt().to_string(),
        ago(task.get_created_at()),
        reason.to_owned(),
    ]
}

fn gang_place(task: &Task) -> Value {
    let Some(place) = task.gang_place.as_ref() else { return Value::Null };
    json!({
        "rank": place.get_rank(),
        "world_size": place.get_world_size(),
        "master_node": place.get_master_node_id(),
        "master_address": place.get_master_address(),
        "generation": place.get_generation(),
    })
}

pub(crate) fn json(task: &Task) -> Value {
    json!({
        "task": task.get_task_id(),
        "type": task.get_task_type(),
        "status": word(task.get_status(), ""),
        "phase": word(task.get_phase(), "PHASE_"),
        "node": task.get_assigned_node_id(),
        "attempt": task.get_attempt(),
        "lease_epoch": task.get_lease_epoch(),
        "job": task.get_job_id(),
        "queue": task.get_queue(),
        "priority": task.get_spec().get_priority(),
        "gang_place": gang_place(task),
        "created_at": task.get_created_at(),
        "started_at": task.get_started_at(),
        "completed_at": task.get_completed_at(),
        "data": json_or_text(&String::from_utf8_lossy(task.get_task_data())),
        "result": json_or_text(task.get_result_data()),
        "kept_files": task.get_kept_files(),
        "failure_reason": task.get_failure_reason(),
        "pending_reason": task.get_pending_reason(),
    })
}
