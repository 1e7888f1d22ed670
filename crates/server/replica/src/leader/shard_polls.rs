//! The long polls with which trainers ask for shards.
//!
//! A poll reads the rows. If there is nothing to return, it waits until a relevant row changes and
//! reads again.

use std::sync::Arc;
use std::time::Duration;

use raftgrid_os::clock::Clock;
use raftgrid_proto::v1::{
    Command, Command_oneof_kind, JobRow, NextShardsRequest, NextShardsResponse, TaskRow,
    TrainerReady,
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

impl ShardPolls {
    /// Implements `ports::Leader::next_shards`.
    pub(crate) fn next_shards(
        self: &Arc<Self>,
        request: NextShardsRequest,
        done: Callback<NextShardsResponse>,
    ) {
        let deadline = self.clock.monotonic_ms() + u64::from(request.wait_ms.min(POLL_WAIT_MS_MAX));
        self.next_shards_until(request, deadline, done);
    }

    fn next_shards_until(
        self: &Arc<Self>,
        request: NextShardsRequest,
        deadline: u64,
        done: Callback<NextShardsResponse>,
    ) {
        let (rows, position) = self.views.view();
        let found = match self.find_shards(rows.as_ref(), position, &request) {
            Ok(found) => found,
            Err(error) => return done(Err(error)),
        };
        let now = self.clock.monotonic_ms();
        if found.ready || now >= deadline {
            return done(Ok(found.response));
        }
        let polls = self.clone();
        self.change_feed.wait_for_change(
            position,
            Some(found.watched),
            Duration::from_millis(deadline - now),
            Box::new(move |_| polls.next_shards_until(request, deadline, done)),
        );
    }

    fn find_shards(
        &self,
        rows: &dyn Rows,
        position: u64,
        request: &NextShardsRequest,
    ) -> Result<ShardsFound, CallError> {
        let task = views::task_row(rows, &request.task_id)?;
        let open = task.as_ref().is_some_and(|row| row.open_epoch == request.lease_epoch);
        if !open && request.lease_epoch > position {
            // This replica has not applied the assignment yet.
            return Ok(ShardsFound::nothing(vec![(Table::Task, Vec::new())]));
        }
        let Some(task) = task.filter(|_| open) else {
            return Err(CallError::StaleLease(format!(
                "task {} is no longer leased with epoch {}",
                request.task_id, request.lease_epoch
            )));
        };
        let job_id = task.get_task().job_id.clone();
        let Some(job) = views::job_row(rows, &job_id)? else {
            return Err(CallError::NotFound(format!("job {job_id} does not exist")));
        };
        if !task.ready {
            self.report_ready(request);
        }
        shards_for(rows, &task, &job, request)
    }

    fn report_ready(&self, request: &NextShardsRequest) {
        let ready = TrainerReady {
            task_id: request.task_id.clone(),
            epoch: request.lease_epoch,
            ..Default::default()
        };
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

struct ShardsFound {
    response: NextShardsResponse,
    ready: bool,
    watched: Watched,
}

impl ShardsFound {
    fn nothing(watched: Watched) -> Self {
        Self { response: NextShardsResponse::new(), ready: false, watched }
    }
}

fn shards_for(
    rows: &dyn Rows,
    task: &TaskRow,
    row: &JobRow,
    request: &NextShardsRequest,
) -> Result<ShardsFound, CallError> {
    if request.awaits_pace {
        return pace_of(rows, row, request.round);
    }
    let attempt = Attempt { epoch: request.lease_epoch, distrusts_state: request.distrusts_state };
    let response = next_steps(rows, task, row, attempt)?;
    let ready = response.finished || response.must_restart || !response.steps.is_empty();
    let watched = vec![
        (Table::Assignment, keys::number(row.sequence)),
        (Table::Round, keys::number(row.sequence)),
        (Table::Job, keys::number(row.sequence)),
        (Table::Task, keys::number(task.sequence)),
    ];
    Ok(ShardsFound { response, ready, watched })
}

/// The response has only the pace. It is `finished` if the round will get none.
fn pace_of(rows: &dyn Rows, job: &JobRow, round: u64) -> Result<ShardsFound, CallError> {
    let pace = views::round_of(rows, job.sequence, round)?.unwrap_or_default().pace;
    let finished = job.get_job().rounds_committed > round || !job.get_job().phase.has_work_left();
    let ready = finished || !pace.is_empty();
    let response = NextShardsResponse { pace, finished, ..NextShardsResponse::default() };
    let watched = vec![(Table::Round, keys::pair(job.sequence, round))];
    Ok(ShardsFound { response, ready, watched })
}
