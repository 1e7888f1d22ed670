//! `gridctl job resume`: continues a job, also with more rounds or with corrected code.

use std::path::PathBuf;
use std::thread;
use std::time::Duration;

use raftgrid_client::Client;
use raftgrid_job_files::JobFile;
use raftgrid_proto::platforms;
use raftgrid_proto::v1::{GetJobResponse, JobChanges, JobPhase, JobSpec, Phase, Task};
use raftgrid_terminal::failure::{Failure, Result};
use raftgrid_terminal::output::{Output, json_or_text};
use serde_json::Value;
use structopt::StructOpt;

use super::upload::{upload, upload_inputs};
use super::{changed_steps, job_json, resume_report, rounds, train};
use crate::context::Context;
use crate::task::checkpoints::CheckpointRules;
use crate::task::resources::Resources;

/// Time between two requests while the old tasks end.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Clone, Debug, StructOpt)]
pub struct Resume {
    /// Name of the job
    #[structopt(value_name = "NAME")]
    pub name: String,
    /// Rounds of the training, with those that it has trained [default: as before]
    #[structopt(long, value_name = "N")]
    pub rounds: Option<u64>,
    /// Return to this kept round first, and discard the later ones
    #[structopt(long, value_name = "N")]
    pub from_round: Option<u64>,
    /// Folder with corrected code, which replaces that of the job
    #[structopt(long, parse(from_os_str), value_name = "DIR")]
    pub folder: Option<PathBuf>,
    /// Give the trainers another artifact, such as `tokens@2`; repeatable
    #[structopt(long = "input", value_name = "PATH=SOURCE", number_of_values = 1)]
    pub inputs: Vec<String>,
    /// Which machines train from now on
    #[structopt(
        long,
        value_name = "KIND",
        possible_values = &[platforms::MIXED, platforms::SAME, platforms::PORTABLE, platforms::ANY]
    )]
    pub platform: Option<String>,
    #[structopt(flatten)]
    pub checkpoints: CheckpointRules,
    #[structopt(flatten)]
    pub resources: Resources,
    /// Don't run this completed step of a pipeline again for the new code; repeatable
    #[structopt(long, value_name = "STEP", number_of_values = 1, requires = "folder")]
    pub keep: Vec<String>,
    /// Append the ARGUMENTS to those that the script has
    #[structopt(long, requires = "args")]
    pub add: bool,
    /// Print a line for each round until the job ends
    #[structopt(long)]
    pub watch: bool,
    /// Arguments of the job's script [default: as before]
    #[structopt(last = true, value_name = "ARGUMENTS")]
    pub args: Vec<String>,
}

pub fn run(context: &Context, args: &Resume) -> Result<()> {
    if args.from_round == Some(0) {
        return Err(Failure::usage(
            "--from-round must be at least 1",
            format!("gridctl job rerun {}", args.name),
        ));
    }
    let client = context.client()?;
    let name = &args.name;
    let mut answer = ended_tasks(context, &client, name)?;
    let old = answer.take_job();
    let trained = old.get_rounds_committed();
    let may_be_over = old.get_spec().has_train()
        && old.phase == JobPhase::JOB_COMPLETED
        && args.from_round.is_none();
    if may_be_over && args.rounds.unwrap_or(old.get_spec().get_train().rounds) <= trained {
        let hint = format!(
            "gridctl job resume {name} --rounds {}, which counts these too",
            (2 * trained).max(1)
        );
        return Err(Failure::new(format!("job {name} has trained {trained} rounds"), hint));
    }
    let changes = changes(&client, args, old.get_spec(), answer.get_tasks(), context.output)?;
    let job = client.resume_job(name, changes)?;
    for line in resume_report::differences(old.get_spec(), job.get_spec()) {
        context.output.note(line);
    }
    if job.get_spec().field_type == "dag" {
        let steps = client.get_job(name)?.take_tasks();
        context.output.note(resume_report::steps(answer.get_tasks(), &steps));
    }
    context.output.done(format!("job {name} is {}", job.status), &job_json(&job));
    if args.watch {
        rounds::verdict(&rounds::follow(context, &client, name, true)?)
    } else {
        Ok(())
    }
}

/// Returns the job. If it has ended, it first waits until its tasks have, too.
fn ended_tasks(context: &Context, client: &Client, name: &str) -> Result<GetJobResponse> {
    let mut has_noted = false;
    loop {
        let answer = client.get_job(name)?;
        let phase = answer.get_job().get_phase();
        let is_halted = phase == JobPhase::JOB_PAUSED && answer.has_checkpoints();
        let tasks = answer.get_tasks();
        let has_open = (phase.is_over() || is_halted) && !tasks.iter().all(rounds::has_ended);
        let is_stopping = |task: &Task| task.phase == Phase::PHASE_STOPPING;
        if !has_open && (phase != JobPhase::JOB_PAUSED || !tasks.iter().any(is_stopping)) {
            return Ok(answer);
        }
        if !std::mem::replace(&mut has_noted, true) {
            context
                .output
                .note(format_args!("waiting until the old tasks of job {name} have ended"));
        }
        thread::sleep(POLL_INTERVAL);
    }
}

/// Refuses the flags that this kind of job can't follow.
fn check_flags(args: &Resume, spec: &JobSpec, changes_its_tasks: bool) -> Result<()> {
    let has_rounds = args.rounds.is_some() || args.from_round.is_some();
    let has_checkpoints = spec.get_task().has_checkpoints();
    if spec.has_train() || !(has_rounds || (changes_its_tasks && !has_checkpoints)) {
        return Ok(());
    }
    let hint = if has_checkpoints { "without --rounds and --from-round" } else { "only --folder" };
    Err(Failure::usage(format!("job {} is no training", args.name), hint))
}

/// Uploads the new code, if there is any.
fn changes(
    client: &Client,
    args: &Resume,
    old: &JobSpec,
    tasks: &[Task],
    output: Output,
) -> Result<JobChanges> {
    let mut spec = old.clone();
    let rounds = args.rounds.unwrap_or(0);
    let platform = args.platform.clone().unwrap_or_default();
    let mut changes = JobChanges {
        rounds,
        platform,
        from_round: args.from_round.unwrap_or(0),
        ..JobChanges::default()
    };
    let data = json_or_text(&String::from_utf8_lossy(&spec.task_data));
    let changes_task = args.resources.are_given() || args.checkpoints.are_given();
    let changes_data = !args.args.is_empty() || !args.inputs.is_empty();
    check_flags(args, &spec, changes_task || changes_data)?;
    if let Some(folder) = &args.folder {
        let script = data["script"].as_str().map(|script| folder.join(script));
        if let Some(script) = script.as_ref().filter(|script| !script.is_file()) {
            let cause =
                format!("the job runs {}, and {} does not exist", data["script"], script.display());
            return Err(Failure::new(cause, "--folder DIR, with the script at its old place"));
        }
        let mut file = JobFile {
            spec,
            scripts: script.into_iter().collect(),
            folder: Some(folder.clone()),
            schedule: None,
        };
        let bundle = upload(client, &mut file, output)?;
        if let Some(bundle) = bundle.filter(|_| old.field_type == "dag") {
            let unchanged = changed_steps::unchanged(client, &args.name, tasks, &bundle.tar)?;
            changes.unchanged_steps = [unchanged, kept_steps(args, tasks)?].concat().into();
        }
        spec = file.spec;
    }
    args.resources.put(spec.mut_task());
    args.checkpoints.put(spec.mut_task())?;
    if *spec.get_task() != *old.get_task() && (args.folder.is_some() || changes_task) {
        changes.set_task(spec.take_task());
    }
    if changes_data && data.is_object() {
        spec.set_task_data(new_command(args, &spec.field_type, data)?.to_string().into_bytes());
        upload_inputs(client, &mut spec, output)?;
        changes.set_task_data(spec.task_data);
    }
    Ok(changes)
}

fn kept_steps(args: &Resume, steps: &[Task]) -> Result<Vec<String>> {
    let exists =
        |name: &&String| steps.iter().any(|it| it.task_id == format!("{}/{name}", args.name));
    match args.keep.iter().find(|name| !exists(name)) {
        None => Ok(args.keep.clone()),
        Some(name) => Err(Failure::usage(
            format!("job {} has no step {name}", args.name),
            format!("gridctl job describe {}", args.name),
        )),
    }
}

/// Returns the job's data with the new arguments and inputs.
fn new_command(args: &Resume, job_type: &str, mut data: Value) -> Result<Value> {
    if !args.args.is_empty() {
        let key = if job_type == "command" { "argv" } else { "args" };
        let mut words = data[key].as_array().filter(|_| args.add).cloned().unwrap_or_default();
        words.extend(args.args.iter().map(|word| Value::from(word.as_str())));
        data[key] = words.into();
    }
    for (file, artifact) in train::inputs(&args.inputs)? {
        if data["inputs"][file] == artifact {
            let name = &args.name;
            let cause = format!("job {name} keeps the version that {artifact} meant at its start");
            let hint = format!("--input {file}=NAME@VERSION, from gridctl artifact ls");
            return Err(Failure::new(cause, hint));
        }
        data["inputs"][file] = artifact.into();
    }
    Ok(data)
}
