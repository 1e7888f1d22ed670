//! Validates requests before anything is proposed. Each error message begins with the name of the
//! field.

use std::collections::BTreeSet;

use raftgrid_proto::limits::{ID_BYTES_MAX, TASK_DATA_BYTES_MAX};
use raftgrid_proto::v1::{JobSpec, TaskSpec, TaskStatus};
use raftgrid_state_machine::limits::NAMED_BYTES_MAX;

use crate::failure::{Answer, invalid};
use crate::{limits, views};

/// Checks the size of a field.
pub(crate) fn size(field: &str, bytes: usize, max: usize) -> Answer<()> {
    if bytes > max {
        return Err(invalid(field, format!("has {bytes} bytes; the limit is {max}")));
    }
    Ok(())
}

/// Checks the size of a field for which an artifact could be used instead.
pub(crate) fn data_size(field: &str, bytes: usize, max: usize) -> Answer<()> {
    if bytes > max {
        return Err(invalid(
            field,
            format!("has {bytes} bytes; the limit is {max}, use an artifact for more"),
        ));
    }
    Ok(())
}

/// Checks one line of text, which may be empty.
pub(crate) fn line(field: &str, text: &str, bytes_max: usize) -> Answer<()> {
    size(field, text.len(), bytes_max)?;
    if text.chars().any(char::is_control) {
        return Err(invalid(field, "must not contain control characters"));
    }
    Ok(())
}

pub(crate) fn required(field: &str, text: &str) -> Answer<()> {
    if text.is_empty() {
        return Err(invalid(field, "must not be empty"));
    }
    Ok(())
}

/// Checks an id or name that may be empty.
pub(crate) fn optional_name(field: &str, name: &str) -> Answer<()> {
    line(field, name, ID_BYTES_MAX)
}

/// Checks an id or name that is required.
pub(crate) fn name(field: &str, name: &str) -> Answer<()> {
    required(field, name)?;
    optional_name(field, name)
}

/// Checks an artifact's name, which may be empty. It must not look like a path.
pub(crate) fn artifact_name(field: &str, name: &str) -> Answer<()> {
    optional_name(field, name)?;
    plain_parts(field, name)
}

/// Checks an artifact's id, or its name with or without a version.
pub(crate) fn artifact_reference(field: &str, reference: &str) -> Answer<()> {
    required(field, reference)?;
    line(field, reference, NAMED_BYTES_MAX)
}

fn plain_parts(field: &str, path: &str) -> Answer<()> {
    if !path.is_empty() && path.split('/').any(|part| matches!(part, "" | "." | "..")) {
        return Err(invalid(field, "must not have an empty part, . or .. between slashes"));
    }
    Ok(())
}

/// Checks that a field is empty, or JSON of at most `max` bytes.
pub(crate) fn json(field: &str, bytes: &[u8], max: usize) -> Answer<()> {
    data_size(field, bytes.len(), max)?;
    if bytes.is_empty() {
        return Ok(());
    }
    match serde_json::from_slice::<serde_json::Value>(bytes) {
        Ok(_) => Ok(()),
        Err(error) => Err(invalid(field, format!("is not JSON: {error}"))),
    }
}

/// Checks what can be checked in a job's specification without the replicated state.
pub(crate) fn job(spec: &JobSpec) -> Answer<()> {
    name("spec.name", spec.get_name())?;
    let plain = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '_' | '-');
    if !spec.get_name().chars().all(plain) {
        return Err(invalid("spec.name", "must consist of letters, digits, '.', '_' and '-'"));
    }
    name("spec.type", spec.get_field_type())?;
    json("spec.task_data", spec.get_task_data(), TASK_DATA_BYTES_MAX)?;
    outputs("spec.task.outputs", spec.get_task())?;
    dag("spec.dag", spec)?;
    if spec.get_field_type() != "train" {
        return Ok(());
    }
    if !spec.has_train() {
        return Err(invalid("spec.train", "must be set for a job of type train"));
    }
    let train = spec.get_train();
    for (field, value) in [
        ("spec.train.shards", u64::from(train.get_shards())),
        ("spec.train.trainers", u64::from(train.get_trainers())),
        ("spec.train.rounds", train.get_rounds()),
    ] {
        if value == 0 {
            return Err(invalid(field, "must be at least 1"));
        }
    }
    if train.get_quorum() > train.get_shards() {
        return Err(invalid(
            "spec.train.quorum",
            format!("must be at most {}, the number of shards", train.get_shards()),
        ));
    }
    if !(0.0..=1.0).contains(&train.get_verify()) {
        return Err(invalid("spec.train.verify", "must be between 0 and 1"));
    }
    Ok(())
}

/// Checks what a job is resumed with.
pub(crate) fn changes(changes: &raftgrid_proto::v1::JobChanges) -> Answer<()> {
    json("changes.task_data", changes.get_task_data(), TASK_DATA_BYTES_MAX)?;
    outputs("changes.task.outputs", changes.get_task())
}

/// Checks the outputs of a task: paths in its folder, whose last parts become names of artifacts.
pub(crate) fn outputs(field: &str, spec: &TaskSpec) -> Answer<()> {
    let plain = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '_' | '-');
    let mut names = BTreeSet::new();
    for path in spec
        .outputs
        .iter()
        .chain(spec.optional_outputs.iter().filter(|it| !spec.outputs.contains(it)))
    {
        required(field, path)?;
        line(field, path, limits::OUTPUT_PATH_BYTES_MAX)?;
        plain_parts(field, path)?;
        let file = path.rsplit('/').next().unwrap_or_default();
        if !file.chars().all(plain) {
            return Err(invalid(
                field,
                format!("`{file}` must consist of letters, digits, '.', '_' and '-'"),
            ));
        }
        if !names.insert(file) {
            return Err(invalid(field, format!("two outputs have the name `{file}`")));
        }
    }
    Ok(())
}

/// Checks the tasks of a DAG.
pub(crate) fn dag(field: &str, spec: &JobSpec) -> Answer<()> {
    for task in spec.get_dag() {
        optional_name(&format!("{field}.name"), task.get_name())?;
        outputs(&format!("{field}.{}.task.outputs", task.get_name()), task.get_spec())?;
        let field = format!("{field}.{}.task_data", task.get_name());
        json(&field, task.get_task_data(), TASK_DATA_BYTES_MAX)?;
    }
    Ok(())
}

/// Returns the number of rows in a page: `limit`, or the default if it isn't positive.
pub(crate) fn page(limit: i32) -> usize {
    match usize::try_from(limit) {
        Ok(limit) if limit > 0 => limit,
        _ => limits::PAGE_ROWS_DEFAULT,
    }
}

/// Checks that a status can be the last one of a task.
pub(crate) fn final_status(field: &str, status: TaskStatus) -> Answer<()> {
    if views::is_task_finished(status) {
        return Ok(());
    }
    Err(invalid(field, "must be COMPLETED or FAILED"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::failure::Failure;

    fn message(answer: Answer<()>) -> String {
        match answer.expect_err("refused") {
            Failure::Status(status) => status.message().to_owned(),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn a_name_that_looks_like_a_path_is_refused() {
        for good in ["", "model", "job/model", "a/b.c/d-1"] {
            assert!(artifact_name("name", good).is_ok(), "{good}");
        }
        for bad in ["../x", "a/../b", "/etc", "a//b", "a/", "./a", "..", "a\nb"] {
            assert!(artifact_name("name", bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn an_id_has_the_limit_of_the_state_machine() {
        let longest = "x".repeat(ID_BYTES_MAX);
        assert!(name("task_id", &longest).is_ok());
        let refusal = message(name("task_id", &format!("{longest}x")));
        assert!(refusal.ends_with(&format!("the limit is {ID_BYTES_MAX}")), "{refusal}");
        assert!(artifact_reference("artifact", &format!("{longest}@latest")).is_ok());
        let spec =
            TaskSpec { outputs: vec![format!("{longest}/loss.png")].into(), ..TaskSpec::default() };
        assert!(outputs("outputs", &spec).is_ok(), "a path is not an id");
    }

    #[test]
    fn outputs_are_paths_in_the_folder_with_different_names() {
        let spec = |paths: &[&str]| {
            let outputs = paths.iter().map(|path| (*path).to_owned()).collect();
            TaskSpec { outputs, ..TaskSpec::default() }
        };
        assert!(outputs("outputs", &spec(&["loss.png", "out/plots", "out/a b/c"])).is_ok());
        for bad in [&[""][..], &["/etc/passwd"], &["../x"], &["."], &["a b"], &["a/x", "b/x"]] {
            assert!(message(outputs("outputs", &spec(bad))).starts_with("outputs: "), "{bad:?}");
        }
    }

    #[test]
    fn each_refusal_names_its_field() {
        assert!(message(size("task_data", 11, 10)).starts_with("task_data: "));
        assert!(message(name("task_id", "")).starts_with("task_id: "));
        assert!(message(name("task_id", "a\nb")).starts_with("task_id: "));
        assert!(
            message(json("task_data", b"{\"n\": }", 100)).starts_with("task_data: is not JSON")
        );
        assert!(
            json("task_data", b"{\"n\": 1}", 100).is_ok() && json("task_data", b"", 100).is_ok()
        );
    }

    #[test]
    fn a_train_job_needs_its_numbers() {
        let mut spec = JobSpec::new();
        spec.set_name("digits".to_owned());
        spec.set_field_type("train".to_owned());
        assert!(message(job(&spec)).starts_with("spec.train: "));
        spec.mut_train().set_shards(6);
        spec.mut_train().set_trainers(3);
        assert!(message(job(&spec)).starts_with("spec.train.rounds: "));
        spec.mut_train().set_rounds(60);
        assert!(job(&spec).is_ok());
        spec.mut_train().set_quorum(7);
        assert!(message(job(&spec)).starts_with("spec.train.quorum: "));
        spec.set_name("../x".to_owned());
        assert!(message(job(&spec)).starts_with("spec.name: "));
    }
}
