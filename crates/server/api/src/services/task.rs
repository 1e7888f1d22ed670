//! TaskService.

use raftgrid_proto::limits::TASK_DATA_BYTES_MAX;
use std::sync::Arc;

use raftgrid_proto::v1::*;
use raftgrid_rpc::methods;

use super::{logs, watch};
use crate::calls::{ask, propose, read, read_at};
use crate::context::Context;
use crate::failure::{Answer, invalid, not_found};
use crate::serving::encoded::{self, LIST_TASKS_RESPONSE_TASKS};
use crate::serving::router::Router;
use crate::shared::Core;
use crate::validation::{fail_fast, inputs, validate};
use crate::views;

pub(crate) fn register(router: Router) -> Router {
    router
        .unary(&methods::SUBMIT_TASK, submit)
        .unary(&methods::GET_TASK, get)
        .unary(&methods::LIST_TASKS, list)
        .unary(&methods::CANCEL_TASK, cancel)
        .unary(&methods::RETRY_TASK, retry)
        .unary(&methods::SUSPEND_TASK, suspend)
        .unary(&methods::RESUME_TASK, resume)
        .unary(&methods::REQUEUE_TASK, requeue)
        .unary(&methods::SET_TASK_PRIORITY, set_priority)
        .unary(&methods::EXPLAIN_TASK, explain)
        .server_streaming(&methods::WATCH_TASK, watch::task)
        .server_streaming(&methods::STREAM_LOGS, logs::stream)
}

async fn submit(
    core: Arc<Core>,
    context: Context,
    mut request: SubmitTaskRequest,
) -> Answer<SubmitTaskResponse> {
    if context.legacy {
        adapt_legacy(request.mut_spec());
    }
    let (request_id, kind) = submit_command(&core, &context, request).await?;
    Ok(submit_response(&propose(&core, &context, &request_id, kind).await?))
}

/// Fills in what a legacy client expects: agents of its kind run the task, and FAILED is final.
fn adapt_legacy(spec: &mut TaskSpec) {
    spec.legacy_agents = true;
    // Without `max_retries`, there are none.
    spec.retries_given = true;
}

/// Returns the request id and the command of a submission.
pub(crate) async fn submit_command(
    core: &Arc<Core>,
    context: &Context,
    mut request: SubmitTaskRequest,
) -> Answer<(String, Command_oneof_kind)> {
    validate::name("task_type", request.get_task_type())?;
    validate::json("task_data", request.get_task_data(), TASK_DATA_BYTES_MAX)?;
    validate::optional_name("task_id", request.get_task_id())?;
    validate::optional_name("request_id", request.get_request_id())?;
    validate::outputs("spec.outputs", request.get_spec())?;
    if !request.get_spec().get_outputs().is_empty() && request.get_task_id().contains([':', '@']) {
        return Err(invalid(
            "task_id",
            "must not contain ':' or '@', because the names of the outputs begin with it",
        ));
    }
    inputs::check_task(core, &request).await?;
    super::secret::check_exist(core, context, vec![request.get_spec()]).await?;
    if request.get_fail_fast() {
        fail_fast::task(core, context, request.get_task_type(), request.get_spec()).await?;
    }
    // If the client sends no request id, a retry can't be distinguished from a second task.
    let request_id = request.take_request_id();
    let kind = Command_oneof_kind::submit_task(SubmitTask {
        task_id: request.take_task_id(),
        task_type: request.take_task_type(),
        task_data: request.take_task_data(),
        spec: request.spec,
        ..SubmitTask::default()
    });
    Ok((request_id, kind))
}

pub(crate) fn submit_response(reply: &CommandReply) -> SubmitTaskResponse {
    let mut response = SubmitTaskResponse::new();
    response.set_task_id(reply.get_id().to_owned());
    response.set_success(true);
    response.set_position(reply.get_position());
    response.set_existing(reply.get_outcome() != Outcome::OK);
    response
}

async fn get(core: Arc<Core>, _: Context, request: GetTaskRequest) -> Answer<GetTaskResponse> {
    validate::name("task_id", request.get_task_id())?;
    let view = read(&core, request.get_consistency()).await?;
    let mut response = GetTaskResponse::new();
    if let Some(row) = views::task_row(&*view.rows, request.get_task_id())? {
        response.checkpoints = views::task_checkpoints(&*view.rows, &row)?.into();
        response.task = row.task;
        response.set_found(true);
    }
    response.set_read_position(view.position);
    response.set_age_ms(view.age_ms);
    Ok(response)
}

async fn list(
    core: Arc<Core>,
    context: Context,
    request: ListTasksRequest,
) -> Answer<ListTasksResponse> {
    validate::optional_name("job_id", request.get_job_id())?;
    let view = read(&core, request.get_consistency()).await?;
    let status =
        request.filter.as_ref().map(|ListTasksRequest_oneof_filter::status_filter(status)| *status);
    let page = views::TaskPage {
        status,
        job_id: request.get_job_id(),
        queue: request.get_queue(),
        group: context.group(),
        limit: validate::page(request.get_limit()),
        token: request.get_page_token(),
        newest_first: request.newest_first,
    };
    let (tasks, next) = views::tasks(&*view.rows, page)?;
    let mut response = ListTasksResponse::new();
    for task in tasks {
        encoded::push(&mut response, LIST_TASKS_RESPONSE_TASKS, task.bytes);
    }
    response.set_next_page_token(next);
    response.set_read_position(view.position);
    response.set_age_ms(view.age_ms);
    Ok(response)
}

async fn cancel(
    core: Arc<Core>,
    context: Context,
    request: CancelTaskRequest,
) -> Answer<CancelTaskResponse> {
    let kind = Command_oneof_kind::cancel_task(CancelTask {
        task_id: request.get_task_id().to_owned(),
        reason: "cancelled by request".to_owned(),
        ..CancelTask::default()
    });
    let task =
        change(&core, &context, request.get_task_id(), request.get_request_id(), kind).await?;
    Ok(CancelTaskResponse { task: Some(task).into(), ..Default::default() })
}

async fn retry(
    core: Arc<Core>,
    context: Context,
    request: RetryTaskRequest,
) -> Answer<RetryTaskResponse> {
    let kind = Command_oneof_kind::retry_task(RetryTask {
        task_id: request.get_task_id().to_owned(),
        ..RetryTask::default()
    });
    let task =
        change(&core, &context, request.get_task_id(), request.get_request_id(), kind).await?;
    Ok(RetryTaskResponse { task: Some(task).into(), ..Default::default() })
}

async fn suspend(
    core: Arc<Core>,
    context: Context,
    request: SuspendTaskRequest,
) -> Answer<SuspendTaskResponse> {
    let kind = Command_oneof_kind::suspend_task(SuspendTask {
        task_id: request.get_task_id().to_owned(),
        reason: "suspended by request".to_owned(),
        ..SuspendTask::default()
    });
    let task =
        change(&core, &context, request.get_task_id(), request.get_request_id(), kind).await?;
    Ok(SuspendTaskResponse { task: Some(task).into(), ..Default::default() })
}

async fn resume(
    core: Arc<Core>,
    context: Context,
    request: ResumeTaskRequest,
) -> Answer<ResumeTaskResponse> {
    let kind = Command_oneof_kind::resume_task(ResumeTask {
        task_id: request.get_task_id().to_owned(),
        ..ResumeTask::default()
    });
    let task =
        change(&core, &context, request.get_task_id(), request.get_request_id(), kind).await?;
    Ok(ResumeTaskResponse { task: Some(task).into(), ..Default::default() })
}

async fn requeue(
    core: Arc<Core>,
    context: Context,
    request: RequeueTaskRequest,
) -> Answer<RequeueTaskResponse> {
    let kind = Command_oneof_kind::requeue_task(RequeueTask {
        task_id: request.get_task_id().to_owned(),
        reason: "requeued by request".to_owned(),
        ..RequeueTask::default()
    });
    let task =
        change(&core, &context, request.get_task_id(), request.get_request_id(), kind).await?;
    Ok(RequeueTaskResponse { task: Some(task).into(), ..Default::default() })
}

async fn set_priority(
    core: Arc<Core>,
    context: Context,
    request: SetTaskPriorityRequest,
) -> Answer<SetTaskPriorityResponse> {
    let kind = Command_oneof_kind::set_priority(SetPriority {
        task_id: request.get_task_id().to_owned(),
        priority: request.get_priority(),
        ..SetPriority::default()
    });
    let task =
        change(&core, &context, request.get_task_id(), request.get_request_id(), kind).await?;
    Ok(SetTaskPriorityResponse { task: Some(task).into(), ..Default::default() })
}

/// Proposes a change of a task, and returns the task that it changed or created.
async fn change(
    core: &Arc<Core>,
    context: &Context,
    task_id: &str,
    request_id: &str,
    kind: Command_oneof_kind,
) -> Answer<Task> {
    validate::name("task_id", task_id)?;
    validate::optional_name("request_id", request_id)?;
    let reply = propose(core, context, request_id, kind).await?;
    let view = read_at(core, reply.get_position()).await?;
    // Retrying a failed task creates a new one, which the reply names.
    let changed = if reply.get_id().is_empty() { task_id } else { reply.get_id() };
    match views::task_row(&*view.rows, changed)?.and_then(|row| row.task.into_option()) {
        Some(task) => Ok(task),
        None => Err(not_found("task", changed)),
    }
}

async fn explain(
    core: Arc<Core>,
    _: Context,
    request: ExplainTaskRequest,
) -> Answer<ExplainTaskResponse> {
    validate::name("task_id", request.get_task_id())?;
    let view = read(&core, Consistency::LINEARIZABLE).await?;
    let task_id = request.get_task_id();
    let mut explanation =
        views::explain_task(&*view.rows, task_id)?.ok_or_else(|| not_found("task", task_id))?;
    let row = views::task_row(&*view.rows, task_id)?.unwrap_or_default();
    if row.get_task().get_status() != TaskStatus::PENDING {
        if row.open_epoch != 0 {
            // Only the leader knows why a trainer's round isn't committed, and which tasks wait.
            let from_leader =
                ask(|done| core.ports.leader.explain(task_id.to_owned(), done)).await?;
            let from_leader = from_leader.unwrap_or_default();
            explanation.is_node_wanted = from_leader.is_node_wanted;
            if row.ready {
                explanation.round_problem = from_leader.summary;
            }
        }
        return Ok(explanation);
    }
    // For a task that waits for a node, the leader knows more than the rows: its schedule,
    // reachable nodes and reservations.
    let from_leader = ask(|done| core.ports.leader.explain(task_id.to_owned(), done)).await?;
    Ok(match from_leader {
        Some(from_leader) => ExplainTaskResponse { timeline: explanation.timeline, ..from_leader },
        None => explanation,
    })
}
