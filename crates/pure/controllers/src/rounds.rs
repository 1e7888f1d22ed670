//! Aggregates sealed rounds and commits their models. Requests Aggregate; proposes CommitModel
//! together with the assignments of the next round, and then requests Checkpoint. After repeated
//! failures it proposes FailJob, which pauses the job, or fails it if its data are the cause. After
//! a job's last round, it repeats Checkpoint until the job has completed.

use std::collections::BTreeMap;

use raftgrid_proto::v1::{Command_oneof_kind, CommitModel, JobPhase, RoundPhase};

use crate::limits::{
    AGGREGATE_ANSWER_MS, AGGREGATE_DATA_ERRORS_MAX, AGGREGATE_FAILURES_MAX, AGGREGATE_PAUSE_MS,
    AGGREGATE_PAUSE_MS_MAX,
};
use crate::liveness::Liveness;
use crate::outbox::{Outbox, Subject, Verdict};
use crate::shards;
use crate::step_context::StepContext;
use crate::stop_commands::fail;
use crate::types::{Action, AggregateError, Explanation, Millis};
use crate::view::{JobView, View};

#[derive(Debug)]
enum Stage {
    /// Aggregate was requested. Its result is due by this time.
    Requested(Millis),
    /// Aggregate is due at this time, for the first time or again after a failure.
    Waiting(Millis),
    /// The update is durable. CommitModel is proposed until the row shows the commit.
    Committing { commit: Box<CommitModel>, proposed: bool },
}

#[derive(Debug)]
struct Aggregation {
    round: u64,
    stage: Stage,
    /// Failures in a row. Decides the next pause.
    failures: u32,
    data_errors: u32,
    temporary_errors: u32,
    reason: String,
}

#[derive(Debug, Default)]
pub(crate) struct Rounds {
    /// By job sequence.
    aggregations: BTreeMap<u64, Aggregation>,
    /// By the sequence of a job that stores its last model.
    final_checkpoints: BTreeMap<u64, Retry>,
}

#[derive(Debug)]
struct Retry {
    due: Millis,
    pause_ms: u64,
}

impl Rounds {
    /// Handles the result of an Aggregate action.
    pub(crate) fn on_aggregated(
        &mut self,
        now: Millis,
        view: &View,
        job_id: &str,
        round: u64,
        result: Result<Box<CommitModel>, AggregateError>,
    ) {
        let Some((sequence, _)) = view.job_by_id(job_id) else { return };
        let Some(aggregation) = self.aggregations.get_mut(&sequence) else { return };
        if aggregation.round != round || !matches!(aggregation.stage, Stage::Requested(_)) {
            return;
        }
        match result {
            Ok(commit) => aggregation.stage = Stage::Committing { commit, proposed: false },
            Err(error) => aggregation.fail(now, &error),
        }
    }

    /// Returns why the round that this trainer waits for isn't committed, if that has failed.
    pub(crate) fn explain(&self, view: &View, task_id: &str) -> Option<Explanation> {
        let (_, row) = view.task_by_id(task_id).filter(|(_, row)| row.open_epoch != 0)?;
        let aggregation = self
            .aggregations
            .get(&row.job_sequence)
            .filter(|aggregation| aggregation.failures > 0)?;
        Some(Explanation { summary: aggregation.reason.clone(), ..Explanation::default() })
    }

    /// Handles the reply to a proposal about the job.
    pub(crate) fn on_reply(&mut self, now: Millis, job: u64, verdict: &Verdict) {
        let Some(aggregation) = self.aggregations.get_mut(&job) else { return };
        let Stage::Committing { proposed, .. } = &mut aggregation.stage else { return };
        if !std::mem::take(proposed) {
            return;
        }
        if let Verdict::Refused(reason) = verdict {
            aggregation.fail(now, &AggregateError::Temporary(reason.clone()));
        }
    }

    pub(crate) fn step(
        &mut self,
        context: &StepContext<'_>,
        liveness: &Liveness,
        outbox: &mut Outbox,
        actions: &mut Vec<Action>,
    ) {
        let now = context.now;
        let view = context.view;
        self.aggregations.retain(|job, aggregation| {
            let is_sealed = view
                .jobs
                .get(job)
                .is_some_and(|view| sealed_round(view) == Some(aggregation.round));
            if let Stage::Committing { commit, .. } = &aggregation.stage
                && !is_sealed
            {
                let job_id = commit.job_id.clone();
                actions.push(Action::Checkpoint { job_id, model_artifact: commit.model_artifact });
            }
            is_sealed
        });
        self.request_final_checkpoints(now, view, actions);
        for (sequence, job) in view.driven_jobs() {
            let Some(round) = sealed_round(job) else { continue };
            let aggregation =
                self.aggregations.entry(sequence).or_insert_with(|| Aggregation::new(now, round));
            aggregation.step(now, job, actions);
            let subject = Subject::Job(sequence);
            if !outbox.is_free(&subject) {
                continue;
            }
            if let Some(phase) = aggregation.gives_up() {
                let reason =
                    format!("round {} cannot be committed: {}", round + 1, aggregation.reason);
                outbox.put(subject, fail(&job.row.get_job().job_id, phase, &reason));
            } else if let Stage::Committing { commit, proposed } = &mut aggregation.stage {
                *proposed = true;
                let mut commands = vec![Command_oneof_kind::commit_model(commit.as_ref().clone())];
                let next = job
                    .head()
                    .and_then(|closed| shards::plan_next(context, liveness, sequence, job, closed));
                commands.extend(next.map(Command_oneof_kind::assign_shards));
                outbox.put_batch(subject, commands);
            }
        }
    }

    fn request_final_checkpoints(&mut self, now: Millis, view: &View, actions: &mut Vec<Action>) {
        let is_storing = |job: &JobView| job.row.get_job().phase == JobPhase::JOB_STORING;
        self.final_checkpoints
            .retain(|sequence, _| view.jobs.get(sequence).is_some_and(is_storing));
        for (sequence, job) in view.driven_jobs().filter(|(_, job)| is_storing(job)) {
            let first = Retry { due: now, pause_ms: AGGREGATE_PAUSE_MS };
            let retry = self.final_checkpoints.entry(sequence).or_insert(first);
            if retry.due > now {
                continue;
            }
            retry.due = now + retry.pause_ms;
            retry.pause_ms = (2 * retry.pause_ms).min(AGGREGATE_PAUSE_MS_MAX);
            let job = job.row.get_job();
            let model_artifact = job.model_artifact.parse().unwrap_or(0);
            actions.push(Action::Checkpoint { job_id: job.job_id.clone(), model_artifact });
        }
    }

    pub(crate) fn next_wake(&self) -> Option<Millis> {
        let waiting =
            self.aggregations.values().filter_map(|aggregation| match aggregation.stage {
                Stage::Waiting(until) if aggregation.gives_up().is_none() => Some(until),
                Stage::Requested(until) => Some(until),
                Stage::Waiting(_) | Stage::Committing { .. } => None,
            });
        waiting.chain(self.final_checkpoints.values().map(|retry| retry.due)).min()
    }
}

impl Aggregation {
    /// Creates an entry whose aggregation is due immediately.
    fn new(now: Millis, round: u64) -> Self {
        Self {
            round,
            stage: Stage::Waiting(now),
            failures: 0,
            data_errors: 0,
            temporary_errors: 0,
            reason: String::new(),
        }
    }

    fn fail(&mut self, now: Millis, error: &AggregateError) {
        match error {
            AggregateError::NoSpace(_) => {}
            AggregateError::Temporary(_) => self.temporary_errors += 1,
            AggregateError::Data(_) => self.data_errors += 1,
        }
        self.failures = self.failures.saturating_add(1);
        self.reason = error.to_string();
        let pause =
            AGGREGATE_PAUSE_MS.saturating_mul(u64::from(self.failures)).min(AGGREGATE_PAUSE_MS_MAX);
        self.stage = Stage::Waiting(now + pause);
    }

    /// Returns the phase that the job gets, if the round failed too often. A paused job can be
    /// resumed.
    fn gives_up(&self) -> Option<JobPhase> {
        if self.data_errors >= AGGREGATE_DATA_ERRORS_MAX {
            Some(JobPhase::JOB_FAILED)
        } else if self.temporary_errors >= AGGREGATE_FAILURES_MAX {
            Some(JobPhase::JOB_PAUSED)
        } else {
            None
        }
    }

    fn step(&mut self, now: Millis, job: &JobView, actions: &mut Vec<Action>) {
        match self.stage {
            Stage::Waiting(due) | Stage::Requested(due)
                if due <= now && self.gives_up().is_none() =>
            {
                self.stage = Stage::Requested(now + AGGREGATE_ANSWER_MS);
                actions.push(Action::Aggregate {
                    job_id: job.row.get_job().job_id.clone(),
                    round: self.round,
                });
            }
            Stage::Waiting(_) | Stage::Requested(_) | Stage::Committing { .. } => {}
        }
    }
}

/// Returns the sealed round of a running job, which waits for its aggregation.
fn sealed_round(job: &JobView) -> Option<u64> {
    let round = &job.head()?.row;
    let running = job.row.get_job().phase == JobPhase::JOB_RUNNING;
    (running && round.phase == RoundPhase::ROUND_SEALED).then_some(round.round)
}
