//! Inputs that are the results of other steps of the same pipeline.
//!
//! A step names them without the job: `STEP/outputs/FILE` or `STEP/model`. So a rerun and each run of a
//! schedule read their own.

use std::collections::{BTreeMap, BTreeSet};

use raftgrid_proto::v1::{DagTask, JobSpec};
use serde_json::{Map, Value};

use crate::error::Fault;
use crate::reply::invalid;

/// Puts the name of the job before such inputs. Refuses one of a step that may not have ended in time.
pub(super) fn resolve(spec: &mut JobSpec) -> Result<(), Fault> {
    let steps: BTreeMap<&str, &DagTask> = spec.dag.iter().map(|step| (step.get_name(), step)).collect();
    let mut changed = Vec::new();
    for (at, step) in spec.dag.iter().enumerate() {
        // The worker refuses invalid data.
        let Ok(mut data) = serde_json::from_slice::<Map<String, Value>>(&step.task_data) else { continue };
        let mut earlier = None;
        for artifact in artifacts(&mut data) {
            let Some(source) = step_of(artifact).filter(|source| steps.contains_key(source)) else { continue };
            if !earlier.get_or_insert_with(|| ancestors(&steps, step)).contains(source) {
                let why = format!("must have {source}, because the step needs {artifact}");
                return Err(invalid(&format!("spec.dag.{}.depends_on", step.name), why));
            }
            *artifact = format!("{}/{artifact}", spec.name);
        }
        changed.extend(earlier.map(|_| (at, Value::Object(data).to_string().into_bytes())));
    }
    for (at, data) in changed {
        spec.dag[at].task_data = data;
    }
    Ok(())
}

fn artifacts(data: &mut Map<String, Value>) -> impl Iterator<Item = &mut String> {
    let values = data.iter_mut().flat_map(|(key, value)| match (key.as_str(), value) {
        ("inputs", Value::Object(inputs)) => inputs.values_mut().collect(),
        ("model", model) => vec![model],
        _ => Vec::new(),
    });
    values.filter_map(|value| if let Value::String(text) = value { Some(text) } else { None })
}

/// Returns the first part of `NAME/outputs/…` or `NAME/model…`.
fn step_of(artifact: &str) -> Option<&str> {
    let (first, rest) = artifact.split_once('/')?;
    (rest.starts_with("outputs/") || rest.split('@').next() == Some("model")).then_some(first)
}

/// Returns the steps that end before `step` starts.
fn ancestors<'a>(steps: &BTreeMap<&str, &'a DagTask>, step: &'a DagTask) -> BTreeSet<&'a str> {
    let (mut found, mut open) = (BTreeSet::new(), vec![step]);
    while let Some(step) = open.pop() {
        let new = step.depends_on.iter().map(|edge| edge.get_name()).filter(|name| found.insert(*name));
        open.extend(new.filter_map(|name| steps.get(name).copied()));
    }
    found
}
