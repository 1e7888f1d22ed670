//! `gridctl task`: single tasks.

pub(crate) mod brief;
pub mod checkpoints;
mod measurement;
pub mod placement;
pub mod queue;
pub mod resources;
pub(crate) mod restart_costs;
pub mod run;
pub mod spec_flags;
pub(crate) mod task_table;

use raftgrid_proto::v1::{
    CheckpointStatus, ExplainTaskResponse, ListTasksRequest, RetryTaskRequest, Task as TaskMessage,
    TaskStatus, TimelineEvent,
};
use raftgrid_rpc::methods::RETRY_TASK;
use raftgrid_terminal::failure::{Failure, Result};
use raftgrid_terminal::interrupt::exit_on_interrupt;
use raftgrid_terminal::output::{Output, ago, line, word};
use serde_json::{Value, json};
use structopt::StructOpt;
use structopt::clap::AppSettings;

use crate::context::Context;
use crate::job::waiting;
use crate::task::brief::brief;

#[derive(Debug, StructOpt)]
#[allow(clippy::large_enum_variant, reason = "a process has one command")]
pub enum Task {
    /// Run a program on a node, print its output, and exit with its status
    #[structopt(setting = AppSettings::TrailingVarArg)]
    Run(run::Run),
    /// List tasks
    Ls(Ls),
    /// Show a task, what has happened to it, and why it waits
    Describe(Id),
    /// Print the output of a task
    Logs {
        #[structopt(flatten)]
        task: Id,
        /// Continue until the task ends
        #[structopt(short, long)]
        follow: bool,
        /// Number of the attempt, from 1 [default: the newest]
        #[structopt(long, value_name = "N")]
        attempt: Option<u32>,
    },
    /// Stop a task
    Cancel(Id),
    /// Run a failed or cancelled task again
    Retry(Id),
    /// Take a task off its node, or out of the queue, until it is resumed
    Suspend(Id),
    /// Queue a suspended task again
    Resume(Id),
    /// Take a task off its node and queue it again
    Requeue(Id),
    /// Change the priority of a task
    Priority {
        #[structopt(flatten)]
        task: Id,
        /// New priority, 0 to 100; higher ones run first
        #[structopt(value_name = "N")]
        priority: i32,
    },
}

// Flattened into commands; see `Global`.
#[derive(Clone, Debug, StructOpt)]
pub struct Id {
    /// Id of the task
    #[structopt(value_name = "ID")]
    pub id: String,
}

#[derive(Clone, Debug, StructOpt)]
pub struct Ls {
    /// Status of the tasks
    #[structopt(
        long,
        possible_values = &["pending", "assigned", "running", "completed", "failed"],
        value_name = "STATUS"
    )]
    pub status: Option<String>,
    /// Job of the tasks
    #[structopt(long, value_name = "NAME")]
    pub job: Option<String>,
    /// Queue of the tasks
    #[structopt(long, value_name = "NAME")]
    pub queue: Option<String>,
    /// How many tasks to list at most
    #[structopt(long, default_value = "100", value_name = "N")]
    pub limit: usize,
}

impl Task {
    /// Returns the task that the command is about. None if it takes none or several.
    pub fn object(&self) -> Option<&str> {
        match self {
            Self::Describe(task)
            | Self::Logs { task, .. }
            | Self::Cancel(task)
            | Self::Retry(task)
            | Self::Suspend(task)
            | Self::Resume(task)
            | Self::Requeue(task)
            | Self::Priority { task, .. } => Some(&task.id),
            Self::Run(_) | Self::Ls(_) => None,
        }
    }
}

pub fn run(context: &Context, command: Task) -> Result<()> {
    exit_on_interrupt();
    let changed = |task: &TaskMessage| {
        let text = format!("task {} is {}", task.get_task_id(), word(task.get_phase(), "PHASE_"));
        context.output.done(text, &task_table::json(task));
        Ok(())
    };
    match command {
        Task::Run(args) => run::run(context, &args),
        Task::Ls(args) => list(context, args),
        Task::Describe(Id { id }) => describe(context, &id),
        Task::Logs { task, follow, attempt } => logs(context, &task.id, attempt, follow),
        Task::Cancel(Id { id }) => changed(&context.client()?.cancel_task(&id)?),
        Task::Suspend(Id { id }) => changed(&context.client()?.suspend_task(&id)?),
        Task::Resume(Id { id }) => changed(&context.client()?.resume_task(&id)?),
        Task::Requeue(Id { id }) => changed(&context.client()?.requeue_task(&id)?),
        Task::Priority { task: Id { id }, priority } => {
            let task = context.client()?.set_task_priority(&id, priority)?;
            let text = format!("task {id} has priority {}", task.get_spec().get_priority());
            context.output.done(text, &task_table::json(&task));
            Ok(())
        }
        Task::Retry(Id { id }) => {
            let mut request = RetryTaskRequest::new();
            request.set_task_id(id.clone());
            request.set_request_id(raftgrid_client::request_id());
            let task = context
                .client()?
                .call(&RETRY_TASK, &request, context.global.timeout())?
                .take_task();
            context.output.done(retried(&id, &task), &task_table::json(&task));
            Ok(())
        }
    }
}

fn describe(context: &Context, id: &str) -> Result<()> {
    let client = context.client()?;
    let mut answer = client.describe_task(id)?;
    let task = answer.take_task();
    let mut explanation = client.explain_task(id)?;
    if task.get_status() == TaskStatus::RUNNING && !task.get_job_id().is_empty() {
        let job = client.get_job(task.get_job_id()).unwrap_or_default();
        if let Some(reason) = waiting::round_reason(&client, &job) {
            explanation.mut_reasons().push(reason);
        }
    }
    show(context, &task, answer.checkpoints.as_ref(), Some(&explanation));
    Ok(())
}

/// Prints a task. With an explanation, also why it waits and its timeline.
fn show(
    context: &Context,
    task: &TaskMessage,
    snapshots: Option<&CheckpointStatus>,
    explanation: Option<&ExplainTaskResponse>,
) {
    let used =
        explanation.map_or(&task.measurement, |explanation| &explanation.measurement).as_ref();
    let mut pairs = vec![
        ("task", task.get_task_id().to_owned()),
        ("type", task.get_task_type().to_owned()),
        ("status", word(task.get_status(), "")),
        ("phase", word(task.get_phase(), "PHASE_")),
        ("job", task.get_job_id().to_owned()),
        ("queue", task.get_queue().to_owned()),
        ("node", task.get_assigned_node_id().to_owned()),
        ("attempt", task.get_attempt().to_string()),
        ("created", ago(task.get_created_at())),
        ("started", ago(task.get_started_at())),
        ("completed", ago(task.get_completed_at())),
        ("uses", measurement::text(used)),
        ("data", brief(&String::from_utf8_lossy(task.get_task_data()))),
        ("result", brief(task.get_result_data())),
        ("files", task.get_kept_files().to_owned()),
        ("failed", task.get_failure_reason().to_owned()),
        ("pending", task.get_pending_reason().to_owned()),
    ];
    pairs.extend(checkpoints::lines(snapshots));
    pairs.extend(restart_costs::lines(snapshots));
    let mut json = task_table::json(task);
    json["checkpoints"] = checkpoints::json(snapshots);
    json["goodput"] = restart_costs::json(snapshots);
    json["uses"] = measurement::json(used);
    if let (Some(explanation), Value::Object(fields)) = (explanation, &mut json) {
        fields.extend(explanation_json(explanation));
    }
    context.output.show_one(pairs, &json);
    if let (Some(explanation), Output::Table) = (explanation, context.output) {
        line(explanation_text(explanation));
    }
}

/// Says why the task waits and what has happened to it. Times count from the submission.
fn explanation_text(answer: &ExplainTaskResponse) -> String {
    let mut text = vec![String::new(), answer.get_summary().to_owned()];
    text.extend(answer.get_reasons().iter().map(|reason| format!("  {reason}")));
    let begin = answer.get_timeline().first().map_or(0, TimelineEvent::get_at_ms);
    for event in answer.get_timeline() {
        let after_ms = event.get_at_ms().saturating_sub(begin);
        let mut line =
            format!("  {:>8}.{:03} s  {}", after_ms / 1_000, after_ms % 1_000, event.get_what());
        if event.get_attempt() > 0 {
            line.push_str(&format!(", attempt {} on {}", event.get_attempt(), event.get_node_id()));
        }
        if !event.get_detail().is_empty() {
            line.push_str(&format!(": {}", event.get_detail()));
        }
        text.push(line);
    }
    text.join("\n")
}

fn explanation_json(answer: &ExplainTaskResponse) -> serde_json::Map<String, Value> {
    let event = |event: &TimelineEvent| {
        json!({
            "at_ms": event.get_at_ms(), "what": event.get_what(), "attempt": event.get_attempt(),
            "node": event.get_node_id(), "detail": event.get_detail(),
        })
    };
    let fields = [
        ("summary", json!(answer.get_summary())),
        ("reasons", json!(answer.get_reasons())),
        ("timeline", Value::Array(answer.get_timeline().iter().map(event).collect())),
        ("position", json!(answer.get_position())),
        ("gang_members", json!(answer.get_gang_members())),
        ("gang_fit", json!(answer.get_gang_fit())),
        ("never", json!(answer.get_never())),
    ];
    fields.into_iter().map(|(name, value)| (name.to_owned(), value)).collect()
}

fn list(context: &Context, args: Ls) -> Result<()> {
    if args.limit == 0 {
        return Err(Failure::usage("--limit must be at least 1", "--limit 100"));
    }
    let mut request = ListTasksRequest::new();
    match args.status.as_deref() {
        Some("pending") => request.set_status_filter(TaskStatus::PENDING),
        Some("assigned") => request.set_status_filter(TaskStatus::ASSIGNED),
        Some("running") => request.set_status_filter(TaskStatus::RUNNING),
        Some("completed") => request.set_status_filter(TaskStatus::COMPLETED),
        Some("failed") => request.set_status_filter(TaskStatus::FAILED),
        Some(_) | None => {}
    }
    request.set_job_id(args.job.unwrap_or_default());
    request.set_queue(args.queue.unwrap_or_default());
    let (tasks, more) = task_table::list(&context.client()?, request, args.limit)?;
    let json = Value::Array(tasks.iter().map(task_table::json).collect());
    context.output.show(task_table::HEADERS, tasks.iter().map(task_table::row).collect(), &json);
    if more {
        context
            .output
            .note(format_args!("there are more than {} tasks; try: --limit N", args.limit));
    }
    Ok(())
}

/// A finished task never changes. To retry it, the cluster runs a copy with another id.
fn retried(id: &str, task: &TaskMessage) -> String {
    let phase = word(task.get_phase(), "PHASE_");
    match task.get_task_id() {
        same if same == id => format!("task {id} is {phase}"),
        copy => format!("task {id} runs again as {copy}, which is {phase}"),
    }
}

fn logs(context: &Context, id: &str, attempt: Option<u32>, follow: bool) -> Result<()> {
    let client = context.client()?;
    if !crate::job::logs::print_log(&client, id, attempt, follow)? {
        context.output.note(match client.get_task(id)?.get_attempt() {
            0 => format!("task {id} has no log: it has not run yet (gridctl task describe {id})"),
            _ => format!("task {id} has no log: it printed nothing, or its log is no longer kept"),
        });
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_retry_names_the_task_that_runs() {
        let mut task = TaskMessage::new();
        task.set_phase(raftgrid_proto::v1::Phase::PHASE_QUEUED);
        task.set_task_id("a".to_owned());
        assert_eq!(retried("a", &task), "task a is queued");
        task.set_task_id("a/retry-1".to_owned());
        assert!(retried("a", &task).contains("runs again as a/retry-1"), "{}", retried("a", &task));
    }
}
