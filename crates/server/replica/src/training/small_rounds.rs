//! Commits a small round with one log entry: its inline gradients, the next model, and the
//! assignments of the next round (decision 0061).
//!
//! A gradient waits a few milliseconds for the others of its round. If they don't come, it is
//! proposed without them.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use crossbeam::channel::bounded;
use parking_lot::Mutex;
use protobuf::Message;
use raftgrid_crashpoint::{Point, reach};
use raftgrid_os::clock::receive;
use raftgrid_os::pool::Pool;
use raftgrid_proto::limits::COMMAND_BYTES_MAX;
use raftgrid_proto::v1::{
    Ack, AssignShards, Command, Command_oneof_kind, ContributionRow, JobRow, NextShardsResponse,
    Outcome,
};
use raftgrid_state_machine::{RoundPolicy, Rows, RowsError, views};

use crate::limits::{PLAN_WAIT_MS, SMALL_ROUND_SHARDS_MAX, SMALL_ROUND_WAIT_MS};
use crate::log::proposals::Proposals;
use crate::log::views::Views;
use crate::ports::{Callback, Uploaded};
use crate::timer::{Timer, TimerId};
use crate::training::acks::ack_of;
use crate::training::aggregate::RoundAggregator;
use crate::training::expected_round::{Arrival, ExpectedRound, foreseeable};
use crate::training::steps::next_steps;

/// The leader's controllers, which decide who computes a shard.
pub(crate) trait Planner: Send + Sync {
    /// Asks for the assignments of the round after `round`, if that ends with these contributions.
    fn plan_next(
        &self,
        job_id: String,
        round: u64,
        contributions: Vec<ContributionRow>,
        done: Callback<Option<AssignShards>>,
    );
}

/// A valid gradient. Its command contains its bytes.
pub(crate) struct InlineGradient {
    pub command: Command,
    pub arrival: Arrival,
    pub done: Callback<Uploaded>,
}

/// The gradients of one round that wait.
struct Batch {
    gradients: Vec<InlineGradient>,
    missing: BTreeSet<u32>,
    timeout: TimerId,
}

/// The sequence of the job, and the round.
type Key = (u64, u64);

pub(crate) struct SmallRounds {
    views: Arc<dyn Views>,
    proposals: Arc<Proposals>,
    aggregator: Arc<RoundAggregator>,
    planner: Box<dyn Planner>,
    timer: Timer,
    /// Proposes a batch after its timeout.
    pool: Pool,
    batches: Mutex<BTreeMap<Key, Batch>>,
}

impl SmallRounds {
    pub(crate) fn new(
        views: Arc<dyn Views>,
        proposals: Arc<Proposals>,
        aggregator: Arc<RoundAggregator>,
        planner: Box<dyn Planner>,
        timer: Timer,
        pool: Pool,
    ) -> Self {
        Self { views, proposals, aggregator, planner, timer, pool, batches: Mutex::default() }
    }

    /// Commits the gradient and answers its call, now or together with others. Blocks.
    pub(crate) fn commit(
        self: &Arc<Self>,
        rows: &dyn Rows,
        job: &JobRow,
        gradient: InlineGradient,
    ) {
        let key = (job.sequence, gradient.arrival.row.round);
        // The gradients may take half of a proposal. The rest is enough for the model.
        let bytes_max = COMMAND_BYTES_MAX / 2 / RoundPolicy::from_job(job).shards as usize;
        let mut batches = self.batches.lock();
        if !batches.contains_key(&key) {
            let missing = missing_shards(rows, job, key.1).ok().flatten();
            batches.extend(missing.map(|missing| (key, self.new_batch(key, missing))));
        }
        let is_awaited = |batch: &Batch| {
            batch.missing.contains(&gradient.arrival.row.shard)
                && gradient.command.compute_size() as usize <= bytes_max
        };
        let mut entry = match batches.entry(key) {
            Entry::Occupied(entry) if is_awaited(entry.get()) => entry,
            Entry::Occupied(_) | Entry::Vacant(_) => {
                drop(batches);
                return self.propose(vec![gradient], Vec::new());
            }
        };
        entry.get_mut().missing.remove(&gradient.arrival.row.shard);
        entry.get_mut().gradients.push(gradient);
        if !entry.get().missing.is_empty() {
            return;
        }
        let batch = entry.remove();
        drop(batches);
        self.timer.cancel(batch.timeout);
        // Without these commands, the controllers close the round after it is sealed.
        let closing = self.closing_commands(job, key.1, &batch.gradients).unwrap_or_default();
        self.propose(batch.gradients, closing);
    }

    fn new_batch(self: &Arc<Self>, key: Key, missing: BTreeSet<u32>) -> Batch {
        let this = self.clone();
        let give_up = move || this.give_up(key);
        let timeout =
            self.timer.after(Duration::from_millis(SMALL_ROUND_WAIT_MS), Box::new(give_up));
        Batch { gradients: Vec::new(), missing, timeout }
    }

    /// Proposes the gradients that wait. Until they are applied, the batch stays and awaits
    /// nothing. Otherwise the next gradient would wait for them.
    fn give_up(self: Arc<Self>, key: Key) {
        let mut batches = self.batches.lock();
        let Some(batch) = batches.get_mut(&key) else { return };
        let gradients = std::mem::take(&mut batch.gradients);
        batch.missing.clear();
        // If the pool is full, the senders get an unknown outcome, and try again.
        let Some(slot) = self.pool.slot().ok().filter(|_| !gradients.is_empty()) else {
            batches.remove(&key);
            return;
        };
        drop(batches);
        slot.run(Box::new(move || {
            self.propose(gradients, Vec::new());
            self.batches.lock().remove(&key);
        }));
    }

    /// Returns CommitModel and AssignShards for a round that ends with these gradients. Blocks.
    fn closing_commands(
        &self,
        job: &JobRow,
        round: u64,
        gradients: &[InlineGradient],
    ) -> Option<Vec<Command>> {
        let arrivals: Vec<Arrival> =
            gradients.iter().map(|gradient| gradient.arrival.clone()).collect();
        let expected =
            ExpectedRound::new(self.views.view().0.as_ref(), job, round, &arrivals).ok()??;
        // The controllers plan while this thread sums.
        let (sender, plan) = bounded(1);
        let done = Box::new(move |assignments| drop(sender.send(assignments)));
        self.planner.plan_next(job.get_job().job_id.clone(), round, expected.ledger.clone(), done);
        let model = self.aggregator.sum_expected(&expected).ok()?;
        // Without a plan, the controllers assign the shards when the next round is open.
        let planned = receive(&*self.proposals.clock, &plan, Duration::from_millis(PLAN_WAIT_MS));
        let assignments = planned.and_then(Result::ok).flatten();
        let kinds = [
            Some(Command_oneof_kind::commit_model(model)),
            assignments.map(Command_oneof_kind::assign_shards),
        ];
        Some(
            kinds
                .into_iter()
                .flatten()
                .map(|kind| Command { kind: Some(kind), ..Command::default() })
                .collect(),
        )
    }

    /// Proposes the gradients, followed by `closing`, and answers their calls. Blocks.
    fn propose(&self, mut gradients: Vec<InlineGradient>, closing: Vec<Command>) {
        let commands = gradients
            .iter_mut()
            .map(|gradient| std::mem::take(&mut gradient.command))
            .chain(closing);
        let replies = match self.proposals.propose_and_wait(commands.collect()) {
            Ok(replies) => replies,
            Err(error) => {
                return gradients
                    .into_iter()
                    .for_each(|gradient| (gradient.done)(Err(error.clone())));
            }
        };
        gradients.iter().for_each(|_| reach(Point::GradientCommitted));
        let model = replies.get(gradients.len()).filter(|reply| reply.outcome == Outcome::OK);
        if model.is_some() {
            reach(Point::RoundCommitted);
        }
        // A replica that has just lost its leadership may not have the entry yet.
        let rows = model.and_then(|reply| {
            Some(self.views.view()).filter(|(_, position)| *position >= reply.position)
        });
        for (InlineGradient { arrival, done, .. }, reply) in gradients.into_iter().zip(replies) {
            let next = rows
                .as_ref()
                .and_then(|(rows, _)| steps_of_sender(rows.as_ref(), &arrival.row).ok()?);
            done(ack_of(reply).map(|ack| Uploaded::Ack(Ack { next: next.into(), ..ack })));
        }
    }
}

/// Returns the shards that a small round lacks, if each is the only one of some trainer. Otherwise
/// they can't arrive together: a trainer sends its next gradient only after an answer.
pub(super) fn missing_shards(
    rows: &dyn Rows,
    job: &JobRow,
    round: u64,
) -> Result<Option<BTreeSet<u32>>, RowsError> {
    let shards = RoundPolicy::from_job(job).shards;
    let Some(round) = foreseeable(rows, job, round)?.filter(|_| shards <= SMALL_ROUND_SHARDS_MAX)
    else {
        return Ok(None);
    };
    for artifact_id in [round.model_artifact, round.optimizer_state_artifact] {
        if views::artifact_row(rows, artifact_id)?.is_none_or(|row| row.inline.is_empty()) {
            return Ok(None);
        }
    }
    let assignments = views::assignments(rows, job.sequence, round.round)?;
    let open = assignments
        .iter()
        .filter(|held| !held.answered && !held.taken)
        .map(|held| held.get_assignment());
    let by_trainer: BTreeMap<&str, u32> =
        open.filter(|it| !it.verify).map(|it| (&*it.task_id, it.shard)).collect();
    let missing: BTreeSet<u32> = by_trainer.into_values().collect();
    Ok((missing.len() + round.accepted as usize == shards as usize).then_some(missing))
}

/// Returns the steps of the trainer that sent `row`, if it has any.
fn steps_of_sender(
    rows: &dyn Rows,
    row: &ContributionRow,
) -> Result<Option<NextShardsResponse>, RowsError> {
    let Some(task) =
        views::task_row(rows, &row.task_id)?.filter(|task| task.open_epoch == row.epoch)
    else {
        return Ok(None);
    };
    let Some(job) = views::job_row_by_sequence(rows, task.job_sequence)? else { return Ok(None) };
    Ok(Some(next_steps(rows, &task, &job, row.epoch)?).filter(|next| !next.steps.is_empty()))
}
