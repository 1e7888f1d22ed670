//! `gridctl task run`: runs a program, or a task of any type with its input as JSON.

use std::path::Path;
use std::thread;
use std::time::Duration;

use raftgrid_client::Client;
use raftgrid_config::text_file;
use raftgrid_proto::v1::{
    JobSpec, SubmitTaskRequest, SubmitTaskResponse, Task, TaskSpec, TaskStatus,
};
use raftgrid_terminal::failure::{FAILED, Failure, Result};
use raftgrid_terminal::output::{Output, ago, json_or_text};
use serde_json::{Value, json};
use structopt::StructOpt;

use super::checkpoints::CheckpointFlags;
use super::placement;
use super::show;
use crate::context::Context;
use crate::job::upload::upload;
use crate::job::waiting::WaitingReasons;
use crate::job::{self, logs};
use raftgrid_job_files::{Files, JobFile, LocalFiles, folder_of, requirements};
use raftgrid_proto::limits::TASK_DATA_BYTES_MAX;

use super::spec_flags::SpecFlags;

/// Time between two requests for the status of a task.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Clone, Debug, StructOpt)]
pub struct Run {
    /// Id of the task [default: a new one]
    #[structopt(long, value_name = "ID")]
    pub id: Option<String>,
    /// Run N members together or not at all; MIN:MAX allows fewer; needs --id
    #[structopt(long, value_name = "N")]
    pub gang: Option<String>,
    #[structopt(flatten)]
    pub spec: SpecFlags,
    #[structopt(flatten)]
    pub checkpoints: CheckpointFlags,
    /// How often to run the task again if it fails
    #[structopt(long, default_value = "0", value_name = "N")]
    pub max_retries: u32,
    /// Put an artifact or a local ./PATH at this path of the working folder; repeatable
    #[structopt(long = "input", value_name = "PATH=SOURCE", number_of_values = 1)]
    pub inputs: Vec<String>,
    /// Print the id of the task and do not wait
    #[structopt(short, long)]
    pub detach: bool,
    /// Instead of a program: type of the task, such as matmul
    #[structopt(long = "type", value_name = "TYPE", requires = "data")]
    pub task_type: Option<String>,
    /// Input of a task with --type; @FILE reads it from a file
    #[structopt(long, value_name = "JSON", requires = "task-type")]
    pub data: Option<String>,
    /// Program and its arguments; a script after python is uploaded with its folder
    #[structopt(value_name = "COMMAND")]
    pub words: Vec<String>,
}

/// The answer to a submission.
enum Submitted {
    Task(String, Value),
    /// A gang is a job with the tasks NAME/member-0, NAME/member-1, …
    Gang(String, Value),
}

pub fn run(context: &Context, args: &Run) -> Result<()> {
    // Check the flags before connecting.
    let mut file = args.job_file()?;
    let client = context.client()?;
    // The data of other types are opaque: they may name paths of the agent's machine.
    if args.task_type.is_none() {
        upload(&client, &mut file, context.output)?;
    }
    match args.submit(context, &client, file.spec)? {
        Submitted::Task(id, json) | Submitted::Gang(id, json) if args.detach => {
            context.output.done(id, &json);
            Ok(())
        }
        Submitted::Task(id, _) => {
            let _reasons = WaitingReasons::for_task(client.clone(), id.clone(), context.output);
            let prints_log = args.task_type.is_none() && context.output == Output::Table;
            if prints_log {
                logs::print_log(&client, &id, None, true)?;
            }
            let task = wait(&client, &id)?;
            if !prints_log {
                show(context, &task, None, None);
            }
            verdict(&task)
        }
        Submitted::Gang(name, _) => {
            let reasons = WaitingReasons::start(client.clone(), name.clone(), context.output);
            logs::run(context, &client, &name, true, logs::Choice::default())?;
            drop(reasons);
            job::wait(context, &client, &name)
        }
    }
}

/// Returns the script of `python SCRIPT …` if it is a local file. The node doesn't have it, so it
/// must be uploaded.
fn python_script(words: &[String]) -> Option<&Path> {
    let program = words.first()?;
    let script = words.get(1)?;
    let is_python = matches!(program.as_str(), "python" | "python3");
    Some(Path::new(script)).filter(|script| is_python && script.is_file())
}

impl Run {
    /// Describes the task as a job without a name. Needs no cluster.
    fn job_file(&self) -> Result<JobFile> {
        let script = python_script(&self.words);
        let folder = script.map(folder_of);
        let (task_type, task_data) = self.type_and_data(script)?;
        let task = TaskSpec {
            max_retries: self.max_retries,
            retries_given: true,
            requirements_file: folder
                .and_then(|folder| requirements::find(&LocalFiles, folder))
                .unwrap_or_default()
                .to_owned(),
            ..TaskSpec::default()
        };
        let mut spec =
            JobSpec { field_type: task_type.to_owned(), task_data, ..JobSpec::default() };
        spec.set_task(self.spec.put(task, folder)?);
        self.checkpoints.put(spec.mut_task())?;
        let scripts = script.map(Path::to_owned).into_iter().collect();
        Ok(JobFile { spec, scripts, folder: folder.map(Path::to_owned), schedule: None })
    }

    fn type_and_data(&self, script: Option<&Path>) -> Result<(&str, Vec<u8>)> {
        let hint = "gridctl task run PROGRAM, or gridctl task run --type TYPE --data JSON";
        if let Some((task_type, given)) = self.task_type.as_deref().zip(self.data.as_deref()) {
            if !self.words.is_empty() || !self.inputs.is_empty() {
                return Err(Failure::usage("--type excludes a program and --input", hint));
            }
            return Ok((task_type, data(given)?));
        }
        if self.words.is_empty() {
            return Err(Failure::usage("no program and no --type is given", hint));
        }
        let (task_type, mut data) = match script {
            Some(script) => {
                let script = LocalFiles.place(script, folder_of(script))?;
                ("python", json!({"script": script, "args": self.words[2..]}))
            }
            None => ("command", json!({"argv": self.words})),
        };
        if !self.inputs.is_empty() {
            data["inputs"] = json!(job::train::inputs(&self.inputs)?);
        }
        Ok((task_type, data.to_string().into_bytes()))
    }

    fn submit(&self, context: &Context, client: &Client, mut spec: JobSpec) -> Result<Submitted> {
        if let Some(gang) = &self.gang {
            spec.set_gang(placement::gang("--gang", gang)?);
            return self.submit_gang(context, client, spec);
        }
        let request = SubmitTaskRequest {
            task_id: self.id.clone().unwrap_or_default(),
            task_type: spec.field_type,
            task_data: spec.task_data,
            spec: spec.task,
            ..SubmitTaskRequest::default()
        };
        let submit =
            |fail_fast| client.submit_task(SubmitTaskRequest { fail_fast, ..request.clone() });
        let answer = job::submit::warn_if_unplaceable(
            self.spec.placement.fail_fast,
            context.output,
            SubmitTaskResponse::get_existing,
            submit,
        )?;
        let id = answer.get_task_id().to_owned();
        if answer.get_existing() {
            check_not_ended(&client.get_task(&id)?)?;
        }
        let json = json!({
            "task": id,
            "position": answer.get_position(),
            "existing": answer.get_existing(),
        });
        Ok(Submitted::Task(id, json))
    }

    fn submit_gang(
        &self,
        context: &Context,
        client: &Client,
        mut spec: JobSpec,
    ) -> Result<Submitted> {
        let name = self
            .id
            .clone()
            .ok_or_else(|| Failure::usage("--gang needs --id", "--gang 4 --id NAME"))?;
        spec.name.clone_from(&name);
        let answer =
            job::submit::send(client, &spec, self.spec.placement.fail_fast, context.output)?;
        if answer.get_existing() {
            job::name_conflict::check_runs(client, &name)?;
        }
        let json = json!({
            "job": name,
            "position": answer.get_position(),
            "existing": answer.get_existing(),
        });
        Ok(Submitted::Gang(name, json))
    }
}

/// Fails if a task that was submitted before has ended. Otherwise the user would take its old
/// output for a new one.
fn check_not_ended(task: &Task) -> Result<()> {
    let how = match task.get_status() {
        TaskStatus::COMPLETED => "completed",
        TaskStatus::FAILED => "failed",
        TaskStatus::PENDING | TaskStatus::ASSIGNED | TaskStatus::RUNNING => return Ok(()),
    };
    let id = task.get_task_id();
    let when = ago(task.get_completed_at());
    Err(Failure::new(
        format!("task {id} has ended already: it {how} {when}"),
        "another --id, or none",
    ))
}

/// Waits until a task ends.
fn wait(client: &Client, id: &str) -> Result<Task> {
    loop {
        let task = client.get_task(id)?;
        if matches!(task.get_status(), TaskStatus::COMPLETED | TaskStatus::FAILED) {
            return Ok(task);
        }
        thread::sleep(POLL_INTERVAL);
    }
}

/// Fails if the task failed, with the exit status of its process.
fn verdict(task: &Task) -> Result<()> {
    if task.get_status() != TaskStatus::FAILED {
        return Ok(());
    }
    let id = task.get_task_id();
    let cause = format!("task {id} failed: {}", task.get_failure_reason());
    Err(Failure::new(cause, format!("gridctl task logs {id}")).with_status(exit_status(task)))
}

fn exit_status(task: &Task) -> u8 {
    let code = json_or_text(task.get_result_data())["exit_code"].as_u64();
    code.and_then(|code| u8::try_from(code).ok()).filter(|code| *code != 0).unwrap_or(FAILED)
}

/// Reads `--data`. Checks that it is JSON, because only the worker would find the mistake.
fn data(given: &str) -> Result<Vec<u8>> {
    let text = match given.strip_prefix('@') {
        Some(file) => text_file::read(Path::new(file), TASK_DATA_BYTES_MAX).map_err(|error| {
            Failure::new(format!("failed to read {file}: {error}"), "--data '{…}' or --data @FILE")
        })?,
        None => given.to_owned(),
    };
    if text.len() > TASK_DATA_BYTES_MAX {
        let cause =
            format!("--data has {} bytes, more than {} KiB", text.len(), TASK_DATA_BYTES_MAX >> 10);
        return Err(Failure::usage(
            cause,
            "gridctl artifact push FILE, and name the artifact in --data",
        ));
    }
    match serde_json::from_str::<Value>(&text) {
        Ok(_) => Ok(text.into_bytes()),
        Err(error) => Err(Failure::usage(
            format!("--data is not JSON: {error}"),
            "--data '{\"n\": 256, \"seed\": 1}'",
        )),
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn a_task_is_either_a_program_or_a_type_with_data() {
        let task_type = |line: &str| {
            let args = Run::from_iter_safe(line.split(' ')).ok()?;
            Some(args.job_file().ok()?.spec.field_type)
        };
        assert_eq!(task_type("run true").as_deref(), Some("command"));
        assert_eq!(task_type("run --type own --data 1").as_deref(), Some("own"));
        for wrong in [
            "run",
            "run --type own true",
            "run --data 1 true",
            "run --type own --data 1 true",
            "run --type own --data 1 --input a=b",
        ] {
            assert_eq!(task_type(wrong), None, "{wrong}");
        }
    }

    #[test]
    fn data_must_be_json_and_fit_into_a_command() {
        assert_eq!(data("{\"n\": 2}").expect("JSON"), b"{\"n\": 2}");
        let failure = data("{n: 2}").unwrap_err();
        assert_eq!(failure.status(), 2);
        assert!(failure.to_string().starts_with("--data is not JSON: "), "{failure}");
        let long = format!("\"{}\"", "x".repeat(TASK_DATA_BYTES_MAX));
        assert!(data(&long).unwrap_err().to_string().contains("128 KiB"));
    }

    #[test]
    fn data_of_a_file_is_read_and_a_missing_file_is_named() {
        let folder = tempfile::tempdir().expect("a temporary directory");
        let file = folder.path().join("a.json");
        fs::write(&file, "[1]").expect("written");
        assert_eq!(data(&format!("@{}", file.display())).expect("JSON"), b"[1]");
        assert!(data("@/nowhere.json").unwrap_err().to_string().contains("/nowhere.json"));
        assert!(data("@/dev/zero").unwrap_err().to_string().contains("more than 128 KiB"));
    }

    #[test]
    fn a_task_that_has_ended_is_not_taken_for_a_new_one() {
        let mut task =
            Task { task_id: "x".to_owned(), status: TaskStatus::RUNNING, ..Default::default() };
        assert!(check_not_ended(&task).is_ok());
        task.set_status(TaskStatus::COMPLETED);
        task.set_completed_at(86_400);
        let failure = check_not_ended(&task).unwrap_err().to_string();
        assert!(failure.starts_with("task x has ended already: it completed "), "{failure}");
    }

    #[test]
    fn memory_is_reserved_and_limited_and_requirements_are_read_for_gangs_too() {
        let folder = tempfile::tempdir().expect("a temporary directory");
        let file = folder.path().join("requirements.txt");
        fs::write(&file, "numpy\n").expect("written");
        let line = format!(
            "run --type python --data {{}} --gang 2 --id g --memory 1GiB --cpus 1.5 --gpus 1 \
             --requirements {}",
            file.display()
        );
        let args = Run::from_iter_safe(line.split(' ')).expect("well formed");
        let spec = args.job_file().expect("complete").spec.take_task();
        let resources = spec.get_resources();
        assert_eq!(
            (resources.memory_bytes, resources.cpu_milli, resources.gpus),
            (1 << 30, 1_500, 1)
        );
        assert_eq!((spec.get_limits().memory_bytes, spec.get_requirements()), (1 << 30, "numpy\n"));
    }

    #[test]
    fn a_script_after_python_is_uploaded_and_a_failed_task_passes_its_exit_status_on() {
        let words = |line: &str| line.split(' ').map(str::to_owned).collect::<Vec<_>>();
        assert_eq!(python_script(&words("python /nowhere.py")), None);
        assert_eq!(python_script(&words("sh Cargo.toml")), None);
        assert_eq!(
            python_script(&words("python3 Cargo.toml --lr 1")),
            Some(Path::new("Cargo.toml"))
        );
        let mut task = Task { status: TaskStatus::FAILED, ..Default::default() };
        assert_eq!(verdict(&task).unwrap_err().status(), FAILED);
        task.set_result_data("{\"exit_code\": 3}".to_owned());
        assert_eq!(verdict(&task).unwrap_err().status(), 3);
    }
}
