//! Gives each process of a training a GPU if the cluster has any, unless the job names a number.
//!
//! A task sees only the GPUs that it has reserved, and most scripts use the processor without any.

use std::path::Path;

use raftgrid_proto::v1::{JobSpec, TaskSpec, TrainSpec};
use serde_json::Value as Json;

use crate::files::{Files, folder_of};

/// In `gpus_if_any`, until `apply` has replaced it: the section [task] names no number.
pub(crate) const NOT_GIVEN: u32 = u32::MAX;
const PROCESSOR_LIBRARIES: [&str; 2] = ["numpy", "sklearn"];
const GPU_WORDS: [&str; 9] =
    ["torch", "lightning", "transformers", "jax", "tensorflow", "keras", "cupy", "cuda", "Run("];

/// `folder` is the one that the tasks get.
pub(crate) fn apply(spec: &mut JobSpec, files: &dyn Files, folder: Option<&Path>) {
    let wanted = |train: Option<&TrainSpec>, task_data: &[u8]| {
        let data: Json = serde_json::from_slice(task_data).unwrap_or_default();
        let script = folder.zip(data["script"].as_str()).map(|(folder, name)| folder.join(name));
        let may_use_gpu = || !script.is_some_and(|script| uses_only_processor(files, &script));
        train.filter(|_| may_use_gpu()).map_or(0, |train| train.processes.max(1))
    };
    let common = spec.task.clone().into_option();
    for step in &mut spec.dag {
        let count = wanted(step.train.as_ref(), &step.task_data);
        let task = step.spec.take().or_else(|| common.clone().filter(|_| count > 0));
        step.spec = with_gpus(task, count).into();
    }
    let count = match spec.field_type.as_str() {
        "torchrun" => processes_of_torchrun(&spec.task_data),
        _ => wanted(spec.train.as_ref().or(spec.get_array().train.as_ref()), &spec.task_data),
    };
    spec.task = with_gpus(common, count).into();
}

fn with_gpus(task: Option<TaskSpec>, count: u32) -> Option<TaskSpec> {
    let Some(mut task) = task else {
        return (count > 0).then(|| TaskSpec { gpus_if_any: count, ..TaskSpec::default() });
    };
    task.gpus_if_any = if task.gpus_if_any == NOT_GIVEN { count } else { 0 };
    Some(task)
}

fn processes_of_torchrun(task_data: &[u8]) -> u32 {
    let data: Json = serde_json::from_slice(task_data).unwrap_or_default();
    data["nproc_per_node"].as_u64().and_then(|count| count.try_into().ok()).unwrap_or(1)
}

/// Whether a script and the modules beside it name NumPy or scikit-learn, and nothing for GPUs.
fn uses_only_processor(files: &dyn Files, script: &Path) -> bool {
    let Some(mut text) = files.read(script) else { return false };
    let folder = folder_of(script);
    let modules = Vec::from_iter(text.lines().flat_map(imported).map(|name| folder.join(name)));
    for module in modules {
        if files.canonical(&module).is_some() {
            // It is a package, with any number of files.
            return false;
        }
        text.extend(files.read(&module.with_extension("py")));
    }
    PROCESSOR_LIBRARIES.iter().any(|name| text.contains(name))
        && !GPU_WORDS.iter().any(|word| text.contains(word))
}

/// Returns the top-level modules that a line of Python imports.
fn imported(line: &str) -> impl Iterator<Item = &str> {
    let line = line.trim_start();
    let from = || line.strip_prefix("from ")?.split_whitespace().next();
    let list = line.strip_prefix("import ").or_else(from).unwrap_or_default();
    let names = list.split(',').filter_map(|item| item.trim().split(['.', ' ']).next());
    names.filter(|name| !name.is_empty())
}

#[cfg(test)]
mod tests {
    fn gpus(files: &[(&str, &str)], job: &str) -> (u32, u32) {
        let folder = tempfile::tempdir().expect("a folder");
        for (name, text) in files {
            std::fs::write(folder.path().join(name), text).expect("writable");
        }
        let spec = crate::parse(job, folder.path(), &[]).expect("a valid file").spec;
        let task = spec.dag.first().map_or(spec.get_task(), |step| step.get_spec());
        (task.gpus_if_any, task.get_resources().gpus)
    }

    #[test]
    fn each_process_gets_a_gpu_unless_the_job_or_its_script_says_otherwise() {
        let train = "type = 'train'\ntrain = { script = 'a.py', shards = 1, rounds = 1 }";
        let torch = [("a.py", "import numpy, torch")];
        assert_eq!(gpus(&torch, train), (1, 0));
        assert_eq!(gpus(&torch, &format!("{train}\ntask.gpus = 0")), (0, 0));
        assert_eq!(gpus(&torch, &format!("{train}\ntask.gpus = 2")), (0, 2));
        assert_eq!(gpus(&torch, &format!("type = 'dag'\n[dag.fit]\n{train}")), (1, 0));
        assert_eq!(gpus(&[("a.py", "import numpy as np")], train), (0, 0));
        assert_eq!(gpus(&[("a.py", "import numpy, net"), ("net.py", "import jax")], train), (1, 0));
        let torchrun = "type = 'torchrun'\ntorchrun = { script = 'a.py', nproc_per_node = 4 }";
        assert_eq!(gpus(&[("a.py", "")], torchrun), (4, 0));
        assert_eq!(gpus(&torch, "type = 'python'\npython.script = 'a.py'\ntask.slots = 1"), (0, 0));
    }
}
