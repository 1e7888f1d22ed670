//! Makes tasks of the type `eval` into tasks of the type `python` with the input `model`.

use raftgrid_proto::v1::{JobSpec, Schedule};
use serde_json::{Map, Value, json};

use crate::commands::jobs::job_types::PYTHON;

pub(super) fn convert_task(task_type: &mut String, task_data: &mut Vec<u8>) {
    if task_type != "eval" {
        return;
    }
    let Ok(mut data) = serde_json::from_slice::<Map<String, Value>>(task_data) else { return };
    let Some(model) = data.remove("model") else { return };
    if let Value::Object(inputs) = data.entry("inputs").or_insert_with(|| json!({})) {
        inputs.insert("model".to_owned(), model);
    }
    *task_type = PYTHON.to_owned();
    *task_data = Value::Object(data).to_string().into_bytes();
}

pub(super) fn convert_job(spec: &mut JobSpec) {
    convert_task(&mut spec.field_type, &mut spec.task_data);
    spec.dag.iter_mut().for_each(|step| convert_task(&mut step.field_type, &mut step.task_data));
}

pub(super) fn convert_schedule(schedule: &mut Schedule) {
    if let Some(job) = schedule.job.as_mut() {
        convert_job(job);
    }
    if let Some(task) = schedule.task.as_mut() {
        convert_task(&mut task.task_type, &mut task.task_data);
    }
}
