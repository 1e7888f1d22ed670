//! Inputs that are the results of other steps of the same pipeline.
//!
//! A step names them without the job: `STEP/outputs/FILE`, `STEP/model`, or `STEP` as its origin.
//! So a rerun and each run of a schedule read their own.

use std::collections::{BTreeMap, BTreeSet};

use raftgrid_proto::outputs::{FOLDER_SUFFIX, is_origin_in, is_result_of, name_of};
use raftgrid_proto::v1::{DagTask, JobSpec};
use serde_json::{Map, Value};

use crate::error::Fault;
use crate::reply::invalid;

/// Puts the name of the job before such inputs. Refuses one of a step that may not have ended in
/// time.
pub(super) fn resolve(spec: &mut JobSpec) -> Result<(), Fault> {
    let steps: BTreeMap<&str, &DagTask> =
        spec.dag.iter().map(|step| (step.get_name(), step)).collect();
    let mut changed = Vec::new();
    for (at, step) in spec.dag.iter().enumerate() {
        let mut earlier = None;
        let mut complete = |name: &mut String, is_of: fn(&DagTask, &str) -> bool| {
            let first = name.split(['/', '@']).next().unwrap_or_default();
            let Some(source) = steps.get(first).filter(|source| is_of(source, name)) else {
                return Ok(false);
            };
            if !earlier.get_or_insert_with(|| ancestors(&steps, step)).contains(source.get_name()) {
                let why = format!("must have {}, because the step needs {name}", source.name);
                return Err(invalid(&format!("spec.dag.{}.depends_on", step.name), why));
            }
            let declared = source.spec.as_ref().unwrap_or(spec.get_task());
            let mut declared =
                declared.outputs.iter().chain(&declared.optional_outputs).map(|path| name_of(path));
            if let Some((_, file)) = name.split_once("/outputs/").filter(|_| !name.contains('@'))
                && !declared.any(|it| it == file || Some(it) == file.strip_suffix(FOLDER_SUFFIX))
            {
                let why = format!("must have {file}, because step {} needs it", step.name);
                return Err(invalid(&format!("spec.dag.{}.outputs", source.name), why));
            }
            *name = format!("{}/{name}", spec.name);
            Ok(true)
        };
        // The worker refuses invalid data.
        let mut data =
            serde_json::from_slice::<Map<String, Value>>(&step.task_data).unwrap_or_default();
        let mut has_inputs = false;
        let mut origin = step.get_train().origin.clone();
        for artifact in artifacts(&mut data) {
            has_inputs |= complete(artifact, is_result_of)?;
        }
        let origin = complete(&mut origin, is_origin_in)?.then_some(origin);
        changed.push((
            at,
            has_inputs.then(|| Value::Object(data).to_string().into_bytes()),
            origin,
        ));
    }
    for (at, data, origin) in changed {
        if let Some(data) = data {
            spec.dag[at].task_data = data;
        }
        if let Some(origin) = origin {
            spec.dag[at].mut_train().origin = origin;
        }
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

/// Returns the steps that end before `step` starts.
fn ancestors<'a>(steps: &BTreeMap<&str, &'a DagTask>, step: &'a DagTask) -> BTreeSet<&'a str> {
    let mut found = BTreeSet::new();
    let mut open = vec![step];
    while let Some(step) = open.pop() {
        let new =
            step.depends_on.iter().map(|edge| edge.get_name()).filter(|name| found.insert(*name));
        open.extend(new.filter_map(|name| steps.get(name).copied()));
    }
    found
}
