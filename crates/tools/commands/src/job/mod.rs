//! `gridctl job`: jobs and their progress.

pub mod audit;
mod calls;
mod changed_steps;
mod drawing;
mod failures;
pub mod flower;
mod goodput;
mod hang;
pub mod list;
pub(crate) mod logs;
pub(crate) mod name_conflict;
pub mod plot;
pub mod replay;
pub mod rerun;
pub mod results;
pub mod resume;
mod resume_report;
mod round_count;
pub mod round_rules;
mod round_times;
pub(crate) mod rounds;
pub mod scale;
pub mod schedule;
pub mod spikes;
pub mod submit;
pub mod torchrun;
pub mod train;
pub(crate) mod upload;
pub(crate) mod waiting;

use raftgrid_base::hex;
use raftgrid_client::{Client, ClientError};
use raftgrid_proto::v1::{GetJobResponse, Job as JobMessage};
use raftgrid_terminal::failure::{Failure, Result};
use raftgrid_terminal::interrupt::exit_on_interrupt;
use raftgrid_terminal::output::{Output, ago, json_or_text, line};
use serde_json::{Value, json};
use structopt::StructOpt;

use crate::audit::model_text;
use crate::context::Context;
use crate::task::brief::brief;
use crate::task::restart_costs;
use crate::task::{checkpoints, task_table};

#[derive(Debug, StructOpt)]
#[allow(clippy::large_enum_variant, reason = "a process has one command")]
pub enum Job {
    /// Submit the job or schedule of a job file, or a simple job by flags
    Submit(submit::Submit),
    /// List jobs, the newest first
    Ls(list::Ls),
    /// Show a job and its tasks
    Describe(Name),
    /// Print the output of all tasks, each line with the name of its task
    Logs {
        #[structopt(flatten)]
        job: Name,
        /// Continue until the job ends
        #[structopt(short, long)]
        follow: bool,
        #[structopt(flatten)]
        choice: logs::Choice,
    },
    /// Print a line for each round until the job ends
    Watch(Name),
    /// Wait until the job ends; fail if it fails
    Wait(Name),
    /// Run the failed elements of an array or sweep again
    Retry(Name),
    /// Run an ended job again, as a new job with the same files
    Rerun(rerun::Rerun),
    /// Continue a paused job, a training, a job with checkpoints, or a pipeline
    Resume(resume::Resume),
    /// Change the number of trainers of an elastic job, or of one with job.rounds()
    Scale(scale::Scale),
    /// Complete a training early, with its newest model
    Stop(Name),
    /// End a job and its tasks
    Cancel(Name),
    /// Delete jobs that have ended, with their tasks, logs and models; named artifacts stay
    Rm {
        /// Names of the jobs
        #[structopt(value_name = "NAME", required = true)]
        names: Vec<String>,
    },
    /// Show the parameters and results of a sweep or array, as a table
    Results(results::Results),
    /// Draw loss, accuracy and other metrics by round
    Plot(plot::Plot),
    /// Check that the model contains every acknowledged gradient exactly once
    Audit(audit::Audit),
    /// List the steps at which the loss rose most
    Spikes(spikes::Spikes),
    /// Run one step of a training on this machine, and compare it with the ledger
    Replay(replay::Replay),
}

// Flattened into commands; see `Global`.
#[derive(Clone, Debug, StructOpt)]
pub struct Name {
    /// Name of the job
    #[structopt(value_name = "NAME")]
    pub name: String,
}

impl Job {
    /// Returns the job that the command is about. None if it takes none or several.
    pub fn object(&self) -> Option<&str> {
        match self {
            Self::Describe(job)
            | Self::Logs { job, .. }
            | Self::Watch(job)
            | Self::Wait(job)
            | Self::Retry(job)
            | Self::Stop(job)
            | Self::Cancel(job) => Some(&job.name),
            Self::Resume(args) => Some(&args.name),
            Self::Scale(args) => Some(&args.name),
            Self::Rerun(args) => Some(&args.job),
            Self::Results(args) => Some(&args.name),
            Self::Plot(args) => Some(&args.name),
            Self::Audit(args) => Some(&args.name),
            Self::Spikes(args) => Some(&args.name),
            Self::Replay(args) => Some(&args.name),
            Self::Submit(_) | Self::Ls(_) | Self::Rm { .. } => None,
        }
    }
}

pub fn run(context: &Context, command: Job) -> Result<()> {
    exit_on_interrupt();
    let changed = |job: &JobMessage| {
        let text = format!("job {} is {}", job.get_job_id(), job.status);
        context.output.done(text, &job_json(job));
        Ok(())
    };
    match command {
        Job::Submit(args) => submit::run(context, &args),
        Job::Ls(args) => list::run(context, &args),
        Job::Results(args) => results::run(context, &args),
        Job::Describe(Name { name }) => {
            let client = context.client()?;
            let response = client.get_job(&name)?;
            show(context, &response, waiting::reason(&client, &response).unwrap_or_default());
            rounds::note_kept_files(context, response.get_tasks());
            Ok(())
        }
        Job::Logs { job, follow, choice } => {
            logs::run(context, &context.client()?, &job.name, follow, choice)
        }
        Job::Watch(Name { name }) => {
            rounds::verdict(&rounds::follow(context, &context.client()?, &name, true)?)
        }
        Job::Wait(Name { name }) => wait(context, &context.client()?, &name),
        Job::Retry(Name { name }) => {
            let job = context.client()?.retry_elements(&name)?;
            let waiting = job.get_elements().get_waiting();
            context
                .output
                .done(format!("job {name} runs {waiting} elements again"), &job_json(&job));
            Ok(())
        }
        Job::Rerun(args) => rerun::run(context, &args),
        Job::Scale(args) => scale::run(context, &args),
        Job::Resume(args) => resume::run(context, &args),
        Job::Stop(Name { name }) => {
            let client = context.client()?;
            if !client.get_job(&name)?.get_job().get_spec().has_train() {
                let cause =
                    format!("job {name} is no training, so it has no result before its end");
                return Err(Failure::new(cause, format!("gridctl job cancel {name}")));
            }
            changed(&client.stop_job(&name)?)
        }
        Job::Cancel(Name { name }) => changed(&context.client()?.cancel_job(&name)?),
        Job::Rm { names } => remove(context, names),
        Job::Plot(args) => plot::run(context, &args),
        Job::Spikes(args) => spikes::run(context, &args),
        Job::Replay(args) => replay::run(context, &args),
        Job::Audit(args) => audit::run(context, &context.client()?, &args),
    }
}

fn remove(context: &Context, names: Vec<String>) -> Result<()> {
    let client = context.client()?;
    for name in names {
        let runs = || client.get_job(&name).is_ok_and(|job| !job.get_job().get_phase().is_over());
        client.remove_job(&name).map_err(|error| not_removed(&name, error, runs))?;
        context
            .output
            .done(format!("job {name} is deleted"), &json!({ "job": name, "deleted": true }));
    }
    Ok(())
}

/// The failure of `job rm`. A job that still runs must be cancelled first.
fn not_removed(name: &str, error: ClientError, runs: impl FnOnce() -> bool) -> Failure {
    match error {
        ClientError::Precondition(cause) if runs() => {
            Failure::new(cause, format!("gridctl job cancel {name}"))
        }
        ClientError::Precondition(cause) => Failure::new(cause, ""),
        error => error.into(),
    }
}

/// Waits until a job ends. Fails if the job failed.
pub(crate) fn wait(context: &Context, client: &Client, name: &str) -> Result<()> {
    let job = rounds::follow(context, client, name, false)?;
    let result = brief(job.get_result_json());
    let result = if result.is_empty() { result } else { format!(": {result}") };
    context.output.done(format!("job {name} is {}{result}", job.status), &job_json(&job));
    rounds::note_kept_files(context, client.get_job(name)?.get_tasks());
    rounds::verdict(&job)
}

pub(crate) fn job_json(job: &JobMessage) -> Value {
    let train = job.get_spec().get_train();
    let mut json = json!({
        "job": job.get_job_id(),
        "type": calls::job_type(job),
        "phase": job.status,
        "reason": job.get_reason(),
        "lineage": job.get_lineage(),
        "owner": job.get_principal(),
        "stopped": job.get_stopped(),
        "created_at_ms": job.get_created_at_ms(),
        "finished_at_ms": job.get_finished_at_ms(),
        "rounds": train.get_rounds(),
        "rounds_committed": job.get_rounds_committed(),
        "first_round": job.get_first_round(),
        "kept_rounds": job.get_kept_rounds(),
        "shards": train.get_shards(),
        "trainers": train.get_trainers(),
        "seed": train.get_seed(),
        "model_version": job.get_model_version(),
        "model_sha256": hex::encode(job.get_model_digest()),
        "metrics": json_or_text(job.get_metrics_json()),
        "result": json_or_text(job.get_result_json()),
        "accepted": job.get_accepted(),
        "duplicates": job.get_duplicates(),
        "stale": job.get_stale(),
        "rejected": job.get_rejected(),
        "mismatches": job.get_mismatches(),
        "quarantined_nodes": job.get_quarantined_nodes(),
        "rounds_by_deadline": job.get_rounds_by_deadline(),
        "extensions": job.get_extensions(),
        "last_round_ms": round_times::json(job.last_round_times.as_ref()),
        "all_rounds_ms": round_times::json(job.total_round_times.as_ref()),
        "goodput": goodput::json(job),
        "elements": elements_json(job),
    });
    if let Some(calls) = job.calls.as_ref() {
        json["calls"] = calls::json(calls);
    }
    json
}

/// Returns null if the job is not an array.
fn elements_json(job: &JobMessage) -> Value {
    let Some(counts) = job.elements.as_ref() else { return Value::Null };
    json!({
        "count": counts.get_count(),
        "waiting": counts.get_waiting(),
        "running": counts.get_running(),
        "completed": counts.get_completed(), "failed": counts.get_failed(),
    })
}

/// Returns the rounds since the job's origin.
fn own_rounds(job: &JobMessage) -> u64 {
    job.get_rounds_committed().saturating_sub(job.get_first_round())
}

/// Formats ascending numbers as `1, 4, 7-9`.
fn ranges(numbers: &[u64]) -> String {
    let text = |run: &[u64]| match run {
        [first, .., last] => format!("{first}-{last}"),
        _ => run[0].to_string(),
    };
    numbers.chunk_by(|a, b| a + 1 == *b).map(text).collect::<Vec<_>>().join(", ")
}

/// Says how the rounds ended. Empty if every round waits for all shards.
fn ended_by(job: &JobMessage) -> String {
    if round_rules::text(job.get_spec().get_train()).is_empty() {
        return String::new();
    }
    crate::audit::ended_by(
        own_rounds(job),
        job.rounds_by_deadline,
        job.rounds_by_absence,
        job.extensions,
    )
}

fn training_lines(job: &JobMessage) -> Vec<(&'static str, String)> {
    let train = job.get_spec().get_train();
    let stopped = if job.stopped && !job.pins_shards { ", then stopped" } else { "" };
    vec![
        ("rounds", round_count::with_limit(job.rounds_committed, " of ", train.rounds) + stopped),
        ("kept rounds", ranges(job.get_kept_rounds())),
        ("shards", train.get_shards().to_string()),
        ("roles", scale::roles(job)),
        ("rules", round_rules::text(train)),
        ("ended by", ended_by(job)),
        ("last round", round_times::text(job.last_round_times.as_ref(), 1)),
        ("mean round", round_times::text(job.total_round_times.as_ref(), own_rounds(job))),
        ("metrics", rounds::metrics_text(job.get_metrics_json())),
        ("machines", job.platform_difference.clone()),
        ("nondeterministic", job.nondeterministic_operation.clone()),
        ("quarantined", job.get_quarantined_nodes().join(", ")),
        ("model", model_text(job.model_version, &job.model_digest)),
    ]
}

fn show(context: &Context, response: &GetJobResponse, waits: String) {
    let job = response.get_job();
    let mut json = job_json(job);
    json["waits"] = waits.as_str().into();
    json["checkpoints"] = checkpoints::json(response.checkpoints.as_ref());
    json["hang"] = hang::json(job);
    if response.has_checkpoints() {
        json["goodput"] = restart_costs::json(response.checkpoints.as_ref());
    }
    json["tasks"] = Value::Array(response.get_tasks().iter().map(task_table::json).collect());
    let mut pairs = vec![
        ("job", job.get_job_id().to_owned()),
        ("type", calls::job_type(job).to_owned()),
        ("phase", job.status.clone()),
        ("reason", job.get_reason().to_owned()),
        ("waits", waits),
        ("created", ago(job.get_created_at_ms() / 1_000)),
        ("finished", ago(job.get_finished_at_ms() / 1_000)),
    ];
    pairs.extend(job.get_lineage().iter().map(|line| ("history", line.clone())));
    if job.get_spec().has_train() {
        pairs.extend(training_lines(job));
        pairs.extend(goodput::lines(job));
    }
    pairs.extend(checkpoints::lines(response.checkpoints.as_ref()));
    pairs.extend(restart_costs::lines(response.checkpoints.as_ref()));
    pairs.extend(hang::lines(job));
    pairs.extend(job.calls.iter().flat_map(calls::lines));
    if let Some(counts) = job.elements.as_ref() {
        let waiting = counts.get_waiting();
        let running = counts.get_running();
        let completed = counts.get_completed();
        let failed = counts.get_failed();
        let text = format!(
            "{}: {waiting} waiting, {running} running, {completed} completed, {failed} failed",
            counts.get_count()
        );
        pairs.push((if job.has_calls() { "runners" } else { "elements" }, text));
    }
    pairs.push(("result", brief(job.get_result_json())));
    context.output.show_one(pairs, &json);
    if context.output == Output::Table && !response.get_tasks().is_empty() {
        line("");
        let rows = response.get_tasks().iter().map(task_table::row).collect();
        context.output.show(task_table::HEADERS, rows, &Value::Null);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_running_job_must_be_cancelled_before_it_is_deleted() {
        let refused = || ClientError::Precondition("job a has not ended".to_owned());
        let text = not_removed("a", refused(), || true).to_string();
        assert_eq!(text, "job a has not ended; try: gridctl job cancel a");
        assert!(!not_removed("a", refused(), || false).to_string().contains("gridctl job cancel"));
    }

    #[test]
    fn the_hint_is_about_the_job_that_needs_the_model() {
        let refused =
            ClientError::InUse { cause: "any words".to_owned(), needed_by: "job b".to_owned() };
        let text = not_removed("a", refused, || false).to_string();
        assert!(text.ends_with("gridctl job cancel b ends it now"), "{text}");
    }
}
