//! `fail_fast`: refuses a submission that no registered node could ever run. Without `fail_fast`,
//! the task waits for a suitable node, and `ExplainTask` gives the reason.

use std::sync::Arc;

use grpcio::RpcStatusCode;
use raftgrid_proto::v1::{Consistency, JobSpec, Task, TaskSpec};
use raftgrid_proto::{sites, task_types};
use raftgrid_rpc::status::status;
use raftgrid_state_machine::views;

use crate::calls::read;
use crate::context::Context;
use crate::failure::{Answer, Failure};
use crate::shared::Core;

/// Nodes that the message names.
const NAMED_MAX: usize = 3;

pub(crate) async fn task(
    core: &Arc<Core>,
    context: &Context,
    task_type: &str,
    spec: &TaskSpec,
) -> Answer<()> {
    require(core, context, task_type, spec, 1).await
}

/// Checks the tasks of a job; for a gang, all its members at once.
pub(crate) async fn job(core: &Arc<Core>, context: &Context, spec: &JobSpec) -> Answer<()> {
    let members = u64::from(spec.get_gang().min_members.max(1));
    let own = spec.dag.is_empty().then(|| match spec.get_array().train.as_ref() {
        Some(train) => (task_types::TRAIN, spec.get_task(), train),
        None => (spec.get_field_type(), spec.get_task(), spec.get_train()),
    });
    let steps = spec.dag.iter().map(|step| {
        let task_type = if step.has_train() { task_types::TRAIN } else { step.get_field_type() };
        (task_type, step.spec.as_ref().unwrap_or(spec.get_task()), step.get_train())
    });
    // Most steps have the same needs.
    let mut checked = Vec::new();
    for (task_type, task, train) in Vec::from_iter(steps.chain(own)) {
        for index in 0..train.sites.len().max(1) {
            let mut task =
                TaskSpec { env: Default::default(), outputs: Default::default(), ..task.clone() };
            task.constraints.extend(train.sites.get(index).map(|site| sites::constraint(site)));
            let needs = (task_type, task);
            if !checked.contains(&needs) {
                require(core, context, task_type, &needs.1, members).await?;
                checked.push(needs);
            }
        }
    }
    Ok(())
}

async fn require(
    core: &Arc<Core>,
    context: &Context,
    task_type: &str,
    spec: &TaskSpec,
    members: u64,
) -> Answer<()> {
    let mut task = Task { task_type: task_type.to_owned(), ..Task::default() };
    task.principal.clone_from(&context.caller.principal);
    task.set_spec(spec.clone());
    let view = read(core, Consistency::LINEARIZABLE).await?;
    let Some(reasons) = views::why_unrunnable(&*view.rows, &task, members)? else { return Ok(()) };
    let mut text = "no node of this cluster can ever run it".to_owned();
    match reasons.len() {
        0 => text.push_str(": none is registered"),
        1..=NAMED_MAX => text.push_str(&format!(": {}", reasons.join("; "))),
        more => text.push_str(&format!(
            ": {}; and {} more",
            reasons[..NAMED_MAX].join("; "),
            more - NAMED_MAX
        )),
    }
    Err(Failure::Status(status(RpcStatusCode::FAILED_PRECONDITION, text)))
}
