//! Refuses a submission if one of its inputs doesn't exist. The user then sees the mistake at once,
//! and not when a worker starts the task.
//!
//! This check is only a help: the state machine accepts such a submission. It doesn't apply to a
//! job or task that exists, so that a repeated submission gets the same answer.

use std::collections::BTreeSet;
use std::sync::Arc;

use raftgrid_proto::v1::{Consistency, JobSpec, SubmitTaskRequest};
use raftgrid_state_machine::{
    Rows, RowsError, required_inputs_of_job, required_inputs_of_task, views,
};

use crate::calls::read;
use crate::failure::{Answer, not_found};
use crate::shared::Core;

pub(crate) async fn check_job(core: &Arc<Core>, spec: &JobSpec) -> Answer<()> {
    check(core, required_inputs_of_job(spec), |rows| {
        Ok(views::job_row(rows, spec.get_name())?.is_some())
    })
    .await
}

pub(crate) async fn check_task(core: &Arc<Core>, request: &SubmitTaskRequest) -> Answer<()> {
    let inputs = required_inputs_of_task(
        request.get_task_type(),
        request.get_task_data(),
        request.get_spec(),
    );
    check(core, inputs, |rows| Ok(views::task_row(rows, request.get_task_id())?.is_some())).await
}

async fn check(
    core: &Core,
    inputs: BTreeSet<String>,
    was_submitted: impl Fn(&dyn Rows) -> Result<bool, RowsError>,
) -> Answer<()> {
    // A session checks its calls one by one. So only a refusal may cost a round trip to a quorum.
    if inputs.is_empty()
        || first_missing(&*read(core, Consistency::LOCAL).await?.rows, &inputs)?.is_none()
    {
        return Ok(());
    }
    let view = read(core, Consistency::LINEARIZABLE).await?;
    match first_missing(&*view.rows, &inputs)? {
        Some(input) if !was_submitted(&*view.rows)? => Err(not_found("input artifact", input)),
        _ => Ok(()),
    }
}

fn first_missing<'a>(
    rows: &dyn Rows,
    inputs: &'a BTreeSet<String>,
) -> Result<Option<&'a String>, RowsError> {
    for input in inputs {
        if views::find_artifact(rows, input)?.is_none() {
            return Ok(Some(input));
        }
    }
    Ok(None)
}
