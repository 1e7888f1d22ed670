//! The tasks that the owner of this machine accepts. The worker checks them itself, because a site
//! need not trust the cluster.

use raftgrid_base::hex;
use raftgrid_proto::exit_code;
use raftgrid_proto::groups::group_of;
use raftgrid_proto::v1::{Job, Task};
use serde_json::{Map, Value, json};
use sha2::{Digest, Sha256};

use crate::config::WorkerConfig;
use crate::process::task_data::SetupError;

/// Keys of a task's JSON that only an accepted script reads. A job may change them.
const PARAMETERS: [&str; 7] =
    ["args", "config", "parameters", "array_index", "array_count", "job", "init"];

/// Returns the task to the scheduler unless it is accepted. `bundle` is the SHA-256 of its files.
pub(crate) fn check(
    config: &WorkerConfig,
    task: &Task,
    job: Option<&Job>,
    bundle: &str,
) -> Result<(), SetupError> {
    let refusal = |why: String| {
        SetupError::new(exit_code::TRY_AGAIN, format!("node {} {why}", config.node_id))
    };
    let group = group_of(&task.principal);
    if !config.accepted_groups.is_empty()
        && !config.accepted_groups.iter().any(|accepted| accepted == group)
    {
        return Err(refusal(format!("accepts no tasks of group {group}")));
    }
    let Some(path) = &config.accepted_code else { return Ok(()) };
    // It is read for each task, so a change needs no restart.
    let list = std::fs::read_to_string(path)
        .map_err(|error| refusal(format!("can't read its list of code: {error}")))?;
    let digest =
        code_digest(task, bundle, job.is_some_and(|job| job.get_spec().get_train().private));
    if list.lines().any(|line| line.split_whitespace().next() == Some(&digest)) {
        return Ok(());
    }
    Err(refusal(format!(
        "does not accept the code {digest}; its owner can add that to {}",
        path.display()
    )))
}

/// Returns the SHA-256 of all that decides which code runs, and what leaves the machine.
fn code_digest(task: &Task, bundle: &str, is_private: bool) -> String {
    let mut data: Map<String, Value> = serde_json::from_slice(&task.task_data).unwrap_or_default();
    // A seed makes a run of Flower public.
    let privacy =
        [is_private, data.get("config").is_some_and(|config| config.get("seed").is_some())];
    data.retain(|key, _| !PARAMETERS.contains(&key.as_str()));
    let spec = task.get_spec();
    let variables: Vec<[&str; 2]> =
        spec.env.iter().map(|it| [it.get_key(), it.get_value()]).collect();
    let packages = [&spec.requirements, &spec.requirements_file, &spec.image];
    let lists = [spec.get_secrets(), spec.get_outputs(), spec.get_optional_outputs()];
    hex::encode(&Sha256::digest(
        json!([task.task_type, bundle, data, variables, packages, lists, privacy]).to_string(),
    ))
}

#[cfg(test)]
mod tests {
    use raftgrid_proto::v1::Label;

    use super::*;

    #[test]
    fn only_the_parameters_of_a_script_can_change_without_a_new_digest() {
        let digest = |bundle: &str, data: &str, change: fn(&mut Task)| {
            let mut task =
                Task { task_type: "python".to_owned(), task_data: data.into(), ..Task::default() };
            change(&mut task);
            code_digest(&task, bundle, false)
        };
        let script = r#"{"script":"a.py"}"#;
        let accepted = digest("1", script, |_| ());
        assert_eq!(digest("1", r#"{"args":["--lr"],"job":"b","script":"a.py"}"#, |_| ()), accepted);
        let others = [
            digest("2", script, |_| ()),
            digest("1", r#"{"script":"a.py","config":{"seed":0}}"#, |_| ()),
            digest("1", r#"{"script":"b.py"}"#, |_| ()),
            digest("1", r#"{"script":"a.py","env":{"LD_PRELOAD":"x"}}"#, |_| ()),
            digest("1", script, |task| task.mut_spec().env.push(Label::default())),
            digest("1", script, |task| task.mut_spec().set_requirements("evil".to_owned())),
            digest("1", script, |task| {
                task.mut_spec().optional_outputs.push("/data/patients".to_owned())
            }),
        ];
        assert!(!others.contains(&accepted));
    }
}
