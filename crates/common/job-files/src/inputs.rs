//! The inputs of a job's tasks. Each is an artifact, a prefix of a bucket, or a path on the machine
//! that submits the job.

use std::convert::Infallible;
use std::path::{Path, PathBuf};

use raftgrid_proto::outputs::{is_origin_in, is_result_of};
use raftgrid_proto::v1::{DagTask, JobSpec};
use serde_json::{Map, Value};

/// Bytes of the absolute paths of all inputs of a job.
const PATHS_BYTES_MAX: usize = 1 << 20;

/// Returns the path if the input is one: it begins with `/`, `./` or `../`.
pub fn local_path(input: &str) -> Option<&Path> {
    ["/", "./", "../"].iter().any(|start| input.starts_with(start)).then(|| Path::new(input))
}

/// Whether the input is a prefix of a bucket: `s3://BUCKET/PREFIX`.
pub fn is_in_bucket(input: &str) -> bool {
    input.starts_with("s3://")
}

/// Replaces each input of each task for which `new` returns a value.
pub fn replace<E>(
    spec: &mut JobSpec,
    mut new: impl FnMut(&str) -> Result<Option<String>, E>,
) -> Result<(), E> {
    for data in spec.dag.iter_mut().map(|step| &mut step.task_data).chain([&mut spec.task_data]) {
        let Ok(old) = serde_json::from_slice::<Map<String, Value>>(data) else { continue };
        let mut work = old.clone();
        let Some(Value::Object(inputs)) = work.get_mut("inputs") else { continue };
        for input in inputs.values_mut() {
            if let Some(text) = input.as_str().map(&mut new).transpose()?.flatten() {
                *input = text.into();
            }
        }
        if work != old {
            *data = Value::Object(work).to_string().into_bytes();
        }
    }
    Ok(())
}

/// Returns the paths among the inputs.
pub fn local_paths(spec: &JobSpec) -> Vec<PathBuf> {
    let mut paths = Vec::new();
    let Ok(()) = replace::<Infallible>(&mut spec.clone(), |input| {
        paths.extend(local_path(input).map(Path::to_owned));
        Ok(None)
    });
    paths
}

/// Takes the pipeline's name off the inputs that its own steps make. So a copy with another name
/// reads its own results.
pub fn keep_within_run(spec: &mut JobSpec) {
    let job = format!("{}/", spec.name);
    let steps = spec.dag.clone();
    let shorten = |name: &str, is_of: fn(&DagTask, &str) -> bool| {
        name.strip_prefix(&job)
            .filter(|rest| steps.iter().any(|step| is_of(step, rest)))
            .map(str::to_owned)
    };
    let Ok(()) = replace::<Infallible>(spec, |input| Ok(shorten(input, is_result_of)));
    for train in spec.dag.iter_mut().filter_map(|step| step.train.as_mut()) {
        if let Some(origin) = shorten(&train.origin, is_origin_in) {
            train.origin = origin;
        }
    }
}

/// Makes paths that are relative to `folder` absolute.
pub(crate) fn anchor(spec: &mut JobSpec, folder: &Path) -> std::io::Result<()> {
    let mut total_bytes = 0;
    replace(spec, |input| {
        let Some(path) = local_path(input) else { return Ok(None) };
        let absolute = std::path::absolute(folder.join(path))?.display().to_string();
        total_bytes += absolute.len();
        if total_bytes > PATHS_BYTES_MAX {
            return Err(std::io::Error::other("their paths have more than 1 MiB together"));
        }
        Ok(Some(absolute))
    })
}
