//! Follows a job: one line for each committed round, with the leader and the time that the round
//! took.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use raftgrid_client::Client;
use raftgrid_proto::limits::ROUNDS_MAX;
use raftgrid_proto::v1::{
    GetJobResponse, Job, JobPhase, RoundSummary, Task, TaskStatus, WatchJobResponse,
};
use raftgrid_terminal::failure::{Failure, Result};
use raftgrid_terminal::output::{line, thousands};
use serde_json::{Value, json};

use super::drawing::Drawing;
use super::failures::FailureNotes;
use super::goodput;
use super::round_count::with_limit;
use super::waiting::WaitingReasons;
use super::waiting::is_held_up;
use crate::context::Context;
use crate::plots::numbers;

/// Time between two requests for the leader.
const LEADER_INTERVAL: Duration = Duration::from_millis(150);
/// How long the trainers of a finished job may take to report their results. Longer than a lease
/// and its retry.
const RESULT_TIMEOUT: Duration = Duration::from_secs(15);
/// Time between two reports of the goodput.
const GOODPUT_INTERVAL: Duration = Duration::from_secs(60);

/// The current leader. A thread asks for it, so that printing a round never waits for an
/// unresponsive replica.
pub(crate) struct LeaderView {
    newest: Arc<Mutex<String>>,
    stop: Arc<AtomicBool>,
}

impl LeaderView {
    pub(crate) fn start(client: Client) -> Self {
        let newest = Arc::new(Mutex::new("?".to_owned()));
        let stop = Arc::new(AtomicBool::new(false));
        let slot = newest.clone();
        let ended = stop.clone();
        let look = move || {
            while !ended.load(Ordering::Relaxed) {
                let states = client.cluster_states();
                let answers = states.iter().filter_map(|(_, state)| state.as_ref().ok());
                let leader = answers
                    .filter(|state| state.get_role() == "leader")
                    .max_by_key(|state| state.get_term());
                let name = leader.map_or("none".to_owned(), |state| {
                    format!("controld-{} (term {})", state.get_node_id(), state.get_term())
                });
                *slot.lock() = name;
                thread::sleep(LEADER_INTERVAL);
            }
        };
        // Without the thread the leader stays "?".
        let _thread = thread::Builder::new().name("leader-view".to_owned()).spawn(look);
        Self { newest, stop }
    }

    pub(crate) fn name(&self) -> String {
        self.newest.lock().clone()
    }
}

impl Drop for LeaderView {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
    }
}

/// A committed round.
#[derive(Clone, Debug)]
pub(crate) struct Round {
    /// Counts from 1.
    pub(crate) number: u64,
    pub(crate) rounds: u64,
    pub(crate) metrics_json: String,
    /// Time since the round before, or since the watch began.
    pub(crate) took: Duration,
    /// Such as `by deadline with 3, extended once`. Empty if every round waits for
    /// all shards.
    pub(crate) ended: String,
}

/// Finds new rounds in the changes of a job.
#[derive(Debug)]
pub(crate) struct Rounds {
    newest: u64,
    /// When this process learned of the newest round.
    seen: Instant,
    /// Cluster time of its commit, if the watch has reported it.
    committed_at_ms: Option<i64>,
}

impl Rounds {
    pub(crate) fn since(start: Instant) -> Self {
        Self { newest: 0, seen: start, committed_at_ms: None }
    }

    /// Returns the round that a change reports, each round once. After a gap in the watch, only the
    /// newest round is returned.
    pub(crate) fn next(&mut self, change: &WatchJobResponse) -> Option<Round> {
        let job = change.get_job();
        let number = if change.has_round() {
            change.get_round().get_round() + 1
        } else {
            job.get_rounds_committed()
        };
        if number <= self.newest {
            return None;
        }
        let seen = Instant::now();
        let committed_at_ms = change.round.as_ref().map(|round| round.committed_at_ms);
        // Fast rounds arrive together, so only the cluster knows how long each took.
        let took = match self.committed_at_ms.zip(committed_at_ms) {
            Some((before, now)) => {
                Duration::from_millis(u64::try_from(now.saturating_sub(before)).unwrap_or(0))
            }
            None => seen.saturating_duration_since(self.seen),
        };
        *self = Self { newest: number, seen, committed_at_ms };
        let metrics = if change.has_round() {
            change.get_round().get_metrics_json()
        } else {
            job.get_metrics_json()
        };
        Some(Round {
            number,
            rounds: job.get_spec().get_train().get_rounds(),
            metrics_json: metrics.to_owned(),
            took,
            ended: how_it_ended(change.get_round()),
        })
    }
}

fn how_it_ended(round: &RoundSummary) -> String {
    let mut parts = Vec::new();
    // Most rounds end by quorum, so only the others say how.
    if !matches!(round.get_sealed_by(), "" | "quorum") {
        parts.push(format!("by {} with {}", round.get_sealed_by(), round.get_contributions()));
    }
    if round.get_extensions() > 0 {
        let times = match round.get_extensions() {
            1 => "once".to_owned(),
            times => format!("{times} times"),
        };
        parts.push(format!("extended {times}"));
    }
    parts.join(", ")
}

/// Formats metrics as `loss 0.4312  accuracy 0.9120`, then others by name.
pub(crate) fn metrics_text(metrics_json: &str) -> String {
    let pairs = numbers(metrics_json);
    let words: Vec<String> =
        pairs.into_iter().take(6).map(|(name, value)| format!("{name} {value:.4}")).collect();
    words.join("  ")
}

/// Formats the line of a round.
pub(crate) fn round_line(round: &Round, leader: &str) -> String {
    let count = with_limit(round.number, "/", round.rounds);
    let width = if round.rounds == ROUNDS_MAX { 0 } else { 2 * round.rounds.to_string().len() + 1 };
    let metrics = metrics_text(&round.metrics_json);
    let ms = thousands(round.took.as_millis());
    let ended = if round.ended.is_empty() { String::new() } else { format!("  {}", round.ended) };
    format!("round {count:>width$}  {metrics}  leader {leader}  +{ms} ms{ended}")
}

/// The predicate of a sentence about a job.
pub(crate) fn phase_in_words(phase: JobPhase) -> &'static str {
    match phase {
        JobPhase::JOB_COMPLETED => "completed",
        JobPhase::JOB_FAILED => "failed",
        JobPhase::JOB_CANCELLED => "was cancelled",
        JobPhase::JOB_REJECTED => "was stopped because its gradients were rejected",
        JobPhase::JOB_PAUSED => "is paused",
        JobPhase::JOB_INIT | JobPhase::JOB_RUNNING | JobPhase::JOB_STORING => "is not over",
    }
}

/// Fails unless the job has succeeded.
pub(crate) fn verdict(job: &Job) -> Result<()> {
    let name = job.get_job_id();
    let how = phase_in_words(job.get_phase());
    if job.get_phase() == JobPhase::JOB_COMPLETED {
        return Ok(());
    }
    let reason =
        if job.get_reason().is_empty() { "no reason is recorded" } else { job.get_reason() };
    let mut hint = format!("gridctl job describe {name}, and gridctl job logs {name}");
    if reason.contains("ModuleNotFoundError") {
        let hint = "list the package in requirements.txt beside the script, and submit it again";
        return Err(Failure::new(format!("job {name} {how}: {reason}"), hint));
    }
    let has_more =
        (1..job.get_spec().get_train().rounds).contains(&job.rounds_committed.max(job.first_round));
    let is_paused = job.get_phase() == JobPhase::JOB_PAUSED;
    if has_more || is_paused || job.get_spec().get_field_type() == "dag" {
        hint += &format!("; to continue it: gridctl job resume {name}");
    } else if job.get_phase().is_over() {
        hint += &format!("; to run it again: gridctl job rerun {name}");
    }
    Err(Failure::new(format!("job {name} {how}: {reason}"), hint))
}

/// Whether a job is paused and has no tasks left. It does nothing until a user resumes it.
pub(crate) fn is_idle(answer: &GetJobResponse) -> bool {
    let job = answer.get_job();
    job.get_phase() == JobPhase::JOB_PAUSED
        && (job.get_spec().has_train() || answer.has_checkpoints())
        && answer.get_tasks().iter().all(has_ended)
}

/// Whether a task has ended.
pub(crate) fn has_ended(task: &Task) -> bool {
    matches!(task.get_status(), TaskStatus::COMPLETED | TaskStatus::FAILED)
}

/// Waits until a job ends or is idle, and returns it. Prints its rounds if `lines`.
pub(crate) fn follow(context: &Context, client: &Client, name: &str, lines: bool) -> Result<Job> {
    // A watch would not fail at once for an unknown name.
    let mut job = client.get_job(name)?.take_job();
    let leader = lines.then(|| LeaderView::start(client.clone()));
    let _reasons = WaitingReasons::start(client.clone(), name.to_owned(), context.output);
    let mut drawing = Drawing::new(lines && !context.output.is_json());
    let tells_of_failures = lines && job.get_spec().has_train();
    let failures = tells_of_failures
        .then(|| FailureNotes::start(client.clone(), name, context.output, drawing.margin()));
    if lines && job.get_rounds_committed() > 0 {
        for round in client.job_curves(name)? {
            drawing.earlier(round.get_round() + 1, round.get_metrics_json());
        }
    }
    let mut rounds = Rounds::since(Instant::now());
    let mut shown = BTreeSet::new();
    let mut reported = Instant::now();
    for change in client.watch_job(name, 0) {
        let mut change = change?;
        if let (Some(round), Some(leader)) = (rounds.next(&change), &leader) {
            let leader = leader.name();
            if context.output.is_json() {
                line(round_json(&round, &leader, change.get_job()));
            } else {
                let text = round_line(&round, &leader);
                drawing.round(round.number, &round.metrics_json, || line(text));
                if reported.elapsed() >= GOODPUT_INTERVAL {
                    reported = Instant::now();
                    drawing.above(|| report_goodput(context, change.get_job()));
                }
            }
        }
        job = change.take_job();
        for warning in new_warnings(&job, &mut shown) {
            drawing.above(|| context.output.note(warning));
        }
        let has_all_rounds = rounds.newest >= job.get_rounds_committed();
        if job.get_phase() == JobPhase::JOB_PAUSED
            && has_all_rounds
            && is_idle(&client.get_job(name)?)
        {
            break;
        }
    }
    let job = settled(client, &job)?;
    drop(failures);
    if lines && !context.output.is_json() {
        drawing.above(|| report_goodput(context, &job));
        drawing.end(|| line(format_args!("job {name} is {}", job.status)));
    }
    // A second computation may arrive after the last round.
    for warning in new_warnings(&job, &mut shown) {
        context.output.note(warning);
    }
    note_late_failure(context, &job);
    if lines {
        note_kept_files(context, client.get_job(name)?.get_tasks());
    }
    Ok(job)
}

fn note_late_failure(context: &Context, job: &Job) {
    let Job { job_id, reason, .. } = job;
    if job.get_phase() == JobPhase::JOB_COMPLETED && !reason.is_empty() {
        context.output.note(format_args!(
            "warning: {reason}; the model is final; try: gridctl job logs {job_id}"
        ));
    }
}

/// Says where the files are that the cluster hasn't got.
pub(crate) fn note_kept_files(context: &Context, tasks: &[Task]) {
    let folders =
        Vec::from_iter(tasks.iter().map(Task::get_kept_files).filter(|it| !it.is_empty()));
    if !folders.is_empty() {
        let folders = folders.join(", ").replace(char::is_control, " ");
        context.output.note(format_args!("some of its files stay on workers, in {folders}"));
    }
}

fn report_goodput(context: &Context, job: &Job) {
    for (name, text) in goodput::lines(job) {
        context.output.note(format_args!("{name}: {text}"));
    }
}

/// Returns the reasons why a job may not repeat its bits, each only once.
fn new_warnings(job: &Job, shown: &mut BTreeSet<String>) -> Vec<String> {
    let name = &job.job_id;
    let difference = &job.platform_difference;
    let operation = &job.nondeterministic_operation;
    let mut warnings = Vec::new();
    if job.mismatches > 0 {
        warnings.push(format!(
            "warning: job {name} is not reproducible: a gradient differed when it was computed \
             again; try: gridctl job audit {name}"
        ));
    }
    if !difference.is_empty() {
        warnings.push(format!(
            "warning: {difference}, so the bits depend on the machines; to wait for equal ones, \
             use --platform same"
        ));
    }
    if !operation.is_empty() {
        warnings.push(format!(
            "warning: {operation} has no deterministic kernel, so the trainers start again \
             without them, and the bits may vary"
        ));
    }
    warnings.retain(|warning| shown.insert(warning.clone()));
    warnings
}

fn round_json(round: &Round, leader: &str, job: &Job) -> Value {
    let metrics = serde_json::from_str::<Value>(&round.metrics_json).unwrap_or(Value::Null);
    let ms = u64::try_from(round.took.as_millis()).unwrap_or(u64::MAX);
    json!({
        "round": round.number,
        "rounds": round.rounds,
        "metrics": metrics,
        "leader": leader,
        "ms": ms,
        "ended": round.ended,
        "goodput": goodput::json(job),
    })
}

/// Waits for the results of a finished job, which its trainers report shortly after the last round.
pub(crate) fn settled(client: &Client, job: &Job) -> Result<Job> {
    let mut begin = Instant::now();
    loop {
        let mut answer = client.get_job(job.get_job_id())?;
        if answer.get_tasks().iter().any(is_held_up) {
            begin = Instant::now();
        }
        let all_over = answer.get_tasks().iter().all(has_ended);
        let done = answer.get_job().get_phase() == JobPhase::JOB_COMPLETED;
        // Only jobs that succeed have a result.
        if all_over || !done || begin.elapsed() > RESULT_TIMEOUT {
            return Ok(answer.take_job());
        }
        thread::sleep(LEADER_INTERVAL / 3);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn change(committed: u64, round: Option<u64>) -> WatchJobResponse {
        let mut change = WatchJobResponse::new();
        change.mut_job().set_rounds_committed(committed);
        change.mut_job().mut_spec().mut_train().set_rounds(60);
        if let Some(round) = round {
            let mut summary = RoundSummary::new();
            summary.set_round(round);
            summary.set_metrics_json("{\"accuracy\":0.5,\"loss\":1.25}".to_owned());
            change.set_round(summary);
        }
        change
    }

    #[test]
    fn each_round_is_returned_once_and_after_a_gap_only_the_newest() {
        let mut rounds = Rounds::since(Instant::now());
        let mut number = |change| rounds.next(&change).map(|round| round.number);
        assert_eq!(number(change(0, None)), None, "the job was made, no round yet");
        assert_eq!(number(change(1, Some(0))), Some(1));
        assert_eq!(number(change(1, None)), None, "the job changed, not its rounds");
        assert_eq!(number(change(1, Some(0))), None, "repeated after a reconnect");
        assert_eq!(number(change(4, None)), Some(4), "a gap in the watch hides two rounds");
        assert_eq!(number(change(4, Some(3))), None);
    }

    #[test]
    fn a_line_names_round_metrics_leader_and_time() {
        let mut rounds = Rounds::since(Instant::now());
        let mut committed_at = |round: u64, ms| {
            let mut change = change(round + 1, Some(round));
            change.mut_round().set_committed_at_ms(ms);
            rounds.next(&change).expect("it is new")
        };
        committed_at(0, 7_000);
        let round = committed_at(1, 8_250);
        assert_eq!(
            round_line(&round, "controld-2 (term 3)"),
            "round  2/60  loss 1.2500  accuracy 0.5000  leader controld-2 (term 3)  +1,250 ms"
        );
        assert_eq!(metrics_text("not json"), "");
        let mut short = change(1, Some(0));
        short.mut_round().set_sealed_by("deadline".to_owned());
        short.mut_round().set_contributions(3);
        short.mut_round().set_extensions(1);
        let round = Rounds::since(Instant::now()).next(&short).expect("the first");
        let line = round_line(&round, "controld-2 (term 3)");
        assert!(line.ends_with(" ms  by deadline with 3, extended once"), "{line}");
    }

    #[test]
    fn only_a_job_that_is_done_has_succeeded() {
        let mut job = Job {
            job_id: "digits".to_owned(),
            phase: JobPhase::JOB_COMPLETED,
            ..Default::default()
        };
        assert!(verdict(&job).is_ok());
        job.set_phase(JobPhase::JOB_FAILED);
        job.set_reason("the script raised ValueError".to_owned());
        let line = verdict(&job).unwrap_err().to_string();
        assert!(
            line.starts_with("job digits failed: the script raised ValueError; try: "),
            "{line}"
        );
    }
}
