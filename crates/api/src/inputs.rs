//! Refuses a submission whose input doesn't exist. Otherwise its task would wait for a node, and
//! fail there.
//!
//! A job or task that exists is not checked. A repeated submission gets the same answer, even if
//! the input was deleted in between.

use std::collections::BTreeSet;
use std::sync::Arc;

use raftgrid_manifest::{required_inputs_of_job, required_inputs_of_task, views, Rows};
use raftgrid_proto::v1::{Consistency, JobSpec, SubmitTaskRequest};

use crate::calls::read;
use crate::context::Core;
use crate::failure::{not_found, Answer};

pub(crate) async fn check_job(core: &Arc<Core>, spec: &JobSpec) -> Answer<()> {
    let inputs = required_inputs_of_job(spec);
    if inputs.is_empty() {
        return Ok(());
    }
    let view = read(core, Consistency::LINEARIZABLE).await?;
    if views::job_row(&*view.rows, spec.get_name())?.is_some() {
        return Ok(());
    }
    check_exist(&*view.rows, &inputs)
}

pub(crate) async fn check_task(core: &Arc<Core>, request: &SubmitTaskRequest) -> Answer<()> {
    let inputs = required_inputs_of_task(request.get_task_type(), request.get_task_data(), request.get_spec());
    if inputs.is_empty() {
        return Ok(());
    }
    let view = read(core, Consistency::LINEARIZABLE).await?;
    if views::task_row(&*view.rows, request.get_task_id())?.is_some() {
        return Ok(());
    }
    check_exist(&*view.rows, &inputs)
}

fn check_exist(rows: &dyn Rows, inputs: &BTreeSet<String>) -> Answer<()> {
    for input in inputs {
        if views::find_artifact(rows, input)?.is_none() {
            return Err(not_found("input artifact", input));
        }
    }
    Ok(())
}
