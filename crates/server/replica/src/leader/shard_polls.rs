//! The long polls with which trainers ask for shards, and for the pace of a round.
//!
//! A poll reads the rows. If there is nothing to return, it waits until a relevant row changes and
//! reads again.

use std::sync::Arc;
use std::time::Duration;

use raftgrid_os::clock::Clock;
use raftgrid_proto::v1::{
    AwaitPaceRequest, AwaitPaceResponse, Command, Command_oneof_kind, JobRow, NextShardsRequest,
    NextShardsResponse, TaskRow, TrainerReady,
};
use raftgrid_state_machine::watched::Watched;
use raftgrid_state_machine::{Rows, Table, keys, views};

use crate::limits::POLL_WAIT_MS_MAX;
use crate::log::change_feed::ChangeFeed;
use crate::log::proposals::Proposals;
use crate::log::views::Views;
use crate::ports::{CallError, Callback, Commands, ModelQuery};
use crate::training::models::job_of;
use crate::training::steps::{Attempt, next_steps};

pub(crate) struct ShardPolls {
    pub views: Arc<dyn Views>,
    pub change_feed: ChangeFeed,
    /// For `TrainerReady`.
    pub proposals: Arc<Proposals>,
    pub clock: Arc<dyn Clock>,
}

/// The trainer that polls, and how long it waits.
struct Poll {
    task_id: String,
    epoch: u64,
    deadline_ms: u64,
}

impl ShardPolls {
    /// Implements `ports::Leader::next_shards`.
    pub(crate) fn next_shards(
        self: &Arc<Self>,
        request: NextShardsRequest,
        done: Callback<NextShardsResponse>,
    ) {
        self.poll_steps(request, false, done);
    }

    /// Implements `ports::Leader::reject_state`.
    pub(crate) fn reject_state(
        self: &Arc<Self>,
        request: NextShardsRequest,
        done: Callback<NextShardsResponse>,
    ) {
        self.poll_steps(request, true, done);
    }

    /// Implements `ports::Leader::await_pace`.
    pub(crate) fn await_pace(
        self: &Arc<Self>,
        request: AwaitPaceRequest,
        done: Callback<AwaitPaceResponse>,
    ) {
        let round = request.round;
        let poll = self.begin(request.task_id, request.lease_epoch, request.wait_ms);
        self.poll(poll, move |rows, _, job| pace_of(rows, job, round), done);
    }

    fn poll_steps(
        self: &Arc<Self>,
        request: NextShardsRequest,
        distrusts_state: bool,
        done: Callback<NextShardsResponse>,
    ) {
        let attempt = Attempt { epoch: request.lease_epoch, distrusts_state };
        let poll = self.begin(request.task_id, request.lease_epoch, request.wait_ms);
        self.poll(poll, move |rows, task, job| shards_for(rows, task, job, attempt), done);
    }

    fn begin(&self, task_id: String, epoch: u64, wait_ms: u32) -> Poll {
        let deadline_ms = self.clock.monotonic_ms() + u64::from(wait_ms.min(POLL_WAIT_MS_MAX));
        Poll { task_id, epoch, deadline_ms }
    }

    /// Calls `find` after each relevant change, until its response is ready or the time is over.
    fn poll<T: Default + Send + 'static>(
        self: &Arc<Self>,
        poll: Poll,
        find: impl Fn(&dyn Rows, &TaskRow, &JobRow) -> Result<Found<T>, CallError> + Send + 'static,
        done: Callback<T>,
    ) {
        let (rows, position) = self.views.view();
        let found = match self.trainer(rows.as_ref(), position, &poll) {
            Ok(Some((task, job))) => find(rows.as_ref(), &task, &job),
            Ok(None) => Ok(Found::nothing(vec![(Table::Task, Vec::new())])),
            Err(error) => Err(error),
        };
        let found = match found {
            Ok(found) => found,
            Err(error) => return done(Err(error)),
        };
        let now = self.clock.monotonic_ms();
        if found.ready || now >= poll.deadline_ms {
            return done(Ok(found.response));
        }
        let polls = self.clone();
        let wait = Duration::from_millis(poll.deadline_ms - now);
        let again = Box::new(move |_| polls.poll(poll, find, done));
        self.change_feed.wait_for_change(position, Some(found.watched), wait, again);
    }

    /// Returns the rows of the trainer, or `None` if this replica has not applied its lease yet.
    fn trainer(
        &self,
        rows: &dyn Rows,
        position: u64,
        poll: &Poll,
    ) -> Result<Option<(TaskRow, JobRow)>, CallError> {
        let task = views::task_row(rows, &poll.task_id)?;
        let open = task.as_ref().is_some_and(|row| row.open_epoch == poll.epoch);
        if !open && poll.epoch > position {
            return Ok(None);
        }
        let Some(task) = task.filter(|_| open) else {
            return Err(CallError::StaleLease(format!(
                "task {} is no longer leased with epoch {}",
                poll.task_id, poll.epoch
            )));
        };
        let job_id = task.get_task().job_id.clone();
        let Some(job) = views::job_row(rows, &job_id)? else {
            return Err(CallError::NotFound(format!("job {job_id} does not exist")));
        };
        if !task.ready {
            self.report_ready(poll);
        }
        Ok(Some((task, job)))
    }

    fn report_ready(&self, poll: &Poll) {
        let ready =
            TrainerReady { task_id: poll.task_id.clone(), epoch: poll.epoch, ..Default::default() };
        let mut command = Command::new();
        command.kind = Some(Command_oneof_kind::trainer_ready(ready));
        // If the proposal is lost, the next poll repeats it.
        self.proposals.propose(vec![command], Box::new(|_| ()));
    }
}

impl ShardPolls {
    /// Records which model a client without leases got. Its gradient counts for that round only.
    /// Blocks.
    pub(crate) fn remember_model(&self, query: &ModelQuery, version: u64) -> Result<(), CallError> {
        let (rows, _) = self.views.view();
        let task = if query.task_id.is_empty() {
            // The client named no task. It means the job's only running trainer, if there is
            // exactly one.
            let job = job_of(rows.as_ref(), query)?;
            let open: Vec<TaskRow> = views::tasks_of_job(rows.as_ref(), job.sequence)?
                .into_iter()
                .filter(|row| row.open_epoch != 0)
                .filter(|row| {
                    query.node_id.is_empty() || row.get_task().assigned_node_id == query.node_id
                })
                .collect();
            <[TaskRow; 1]>::try_from(open).ok().map(|[row]| row)
        } else {
            views::task_row(rows.as_ref(), &query.task_id)?
        };
        drop(rows);
        let Some(task) = task.filter(|row| row.open_epoch != 0) else { return Ok(()) };
        let mut ready = TrainerReady::new();
        ready.set_task_id(task.get_task().task_id.clone());
        ready.set_epoch(task.open_epoch);
        ready.set_model_given(true);
        ready.set_model_version(version);
        let mut command = Command::new();
        command.kind = Some(Command_oneof_kind::trainer_ready(ready));
        self.proposals.propose_one(command).map(|_| ())
    }
}

struct Found<T> {
    response: T,
    ready: bool,
    watched: Watched,
}

impl<T: Default> Found<T> {
    fn nothing(watched: Watched) -> Self {
        Self { response: T::default(), ready: false, watched }
    }
}

fn shards_for(
    rows: &dyn Rows,
    task: &TaskRow,
    row: &JobRow,
    attempt: Attempt,
) -> Result<Found<NextShardsResponse>, CallError> {
    let response = next_steps(rows, task, row, attempt)?;
    let ready = response.finished || response.must_restart || !response.steps.is_empty();
    let watched = vec![
        (Table::Assignment, keys::number(row.sequence)),
        (Table::Round, keys::number(row.sequence)),
        (Table::Job, keys::number(row.sequence)),
        (Table::Task, keys::number(task.sequence)),
    ];
    Ok(Found { response, ready, watched })
}

fn pace_of(
    rows: &dyn Rows,
    row: &JobRow,
    round: u64,
) -> Result<Found<AwaitPaceResponse>, CallError> {
    let pace = views::round_of(rows, row.sequence, round)?.unwrap_or_default().pace;
    let job = row.get_job();
    let is_round_over = job.rounds_committed > round || !job.phase.has_work_left();
    let ready = is_round_over || !pace.is_empty();
    let response = AwaitPaceResponse { pace, is_round_over, ..AwaitPaceResponse::default() };
    let watched = vec![(Table::Round, keys::pair(row.sequence, round))];
    Ok(Found { response, ready, watched })
}
