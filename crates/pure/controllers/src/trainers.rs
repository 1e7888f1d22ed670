//! The trainers of a job that can take assignments.

use raftgrid_proto::trainers::may_compute;
use raftgrid_proto::v1::{Job, NodeStatus, Phase, ShardAssignment, TaskRow};

use crate::liveness::Liveness;
use crate::step_context::StepContext;

/// A trainer that can take assignments.
#[derive(Clone, Debug)]
pub(crate) struct Trainer<'a> {
    pub(crate) sequence: u64,
    pub(crate) task_id: &'a str,
    pub(crate) node_id: &'a str,
    pub(crate) epoch: u64,
    /// Number of its unanswered assignments.
    pub(crate) unfinished: usize,
    /// It gets a shard only if no other trainer can take it.
    pub(crate) may_hang: bool,
    pub(crate) row: &'a TaskRow,
    job: &'a Job,
}

impl Trainer<'_> {
    pub(crate) fn may_compute(&self, shard: u32) -> bool {
        may_compute(self.job, self.row.get_task(), shard)
    }

    /// Counts the shard as unfinished work, and returns its assignment.
    pub(crate) fn take(&mut self, shard: u32, verify: bool) -> ShardAssignment {
        self.unfinished += 1;
        let task_id = self.task_id.to_owned();
        let epoch = self.epoch;
        ShardAssignment { shard, task_id, epoch, verify, ..ShardAssignment::default() }
    }
}

/// Returns the job's trainers that can take assignments, ordered by sequence, with no work counted
/// yet. Trainers on nodes quarantined for the job are included only if there are no others.
pub(crate) fn trainers<'a>(
    context: &StepContext<'a>,
    liveness: &Liveness,
    job: u64,
) -> Vec<Trainer<'a>> {
    let Some(job_row) = context.view.jobs.get(&job).map(|job| job.row.get_job()) else {
        return Vec::new();
    };
    let train = job_row.get_spec().get_train();
    let mut trainers: Vec<Trainer<'a>> = context
        .view
        .tasks_of_job(job)
        .filter(|(_, row)| row.ready && !row.has_verification())
        .filter(|(_, row)| is_live(context, liveness, row))
        .map(|(sequence, row)| Trainer {
            sequence,
            task_id: row.get_task().get_task_id(),
            node_id: row.get_task().get_assigned_node_id(),
            epoch: row.open_epoch,
            unfinished: 0,
            may_hang: false,
            row,
            job: job_row,
        })
        .collect();
    let trusted = |trainer: &Trainer<'_>| {
        !job_row.quarantined_nodes.iter().any(|node| node == trainer.node_id)
    };
    // Shard i stands for site i. Without sites, each trainer may compute shard 0.
    for shard in 0..train.sites.len().max(1) as u32 {
        if trainers.iter().any(|it| it.may_compute(shard) && trusted(it)) {
            trainers.retain(|it| trusted(it) || !it.may_compute(shard));
        }
    }
    trainers
}

/// Returns whether the task starts or runs on a node that answers.
pub(crate) fn is_live(context: &StepContext<'_>, liveness: &Liveness, row: &TaskRow) -> bool {
    let runs = row.open_epoch != 0 && row.get_task().phase != Phase::PHASE_STOPPING;
    runs && on_healthy_node(context, liveness, row)
}

/// A new leader trusts the nodes that it hasn't heard from yet. Otherwise the first node with a
/// heartbeat would get all shards of a round.
pub(crate) fn on_healthy_node(
    context: &StepContext<'_>,
    liveness: &Liveness,
    row: &TaskRow,
) -> bool {
    let node_id = row.get_task().get_assigned_node_id();
    let healthy = context
        .view
        .nodes
        .get(node_id)
        .is_some_and(|node| node.get_node().status == NodeStatus::HEALTHY);
    healthy && liveness.lost_at(context, node_id).is_some_and(|at| context.now < at)
}
