//! Jobs in which a process computes only one shard, because their script is a loop that only runs
//! forward (decision 0071). Such a job ends with its script.

use raftgrid_proto::v1::{
    Combine, CommitModel, ContributionRow, JobPhase, JobRow, RoundPhase, RoundRow,
};

use crate::error::Fault;
use crate::limits::REPLAY_DISTANCE_MAX;
use crate::reply::invalid;
use crate::round_policy::RoundPolicy;

/// Refuses settings with which a shard could miss a round, or couldn't get its state back.
pub(super) fn check(job_row: &JobRow, first_model: &CommitModel) -> Result<(), Fault> {
    let job = job_row.get_job();
    let train = job.get_spec().get_train();
    if !first_model.pins_shards {
        let why = "needs raftgrid.Run; with job.rounds(), use --quorum";
        return if train.elastic { Err(invalid("--elastic", why)) } else { Ok(()) };
    }
    let is_mean = |it: &Combine| ["", "mean"].contains(&it.get_strategy()) && it.clip_norm == 0.0;
    let sends_weights = first_model.get_optimizer().algorithm == "average";
    let why = if train.trainers != train.shards && !train.elastic {
        "needs one trainer for each shard; leave out --trainers"
    } else if RoundPolicy::from_job(job_row).closes_early() && !train.elastic {
        "needs all shards in each round; leave out --quorum and --min-contributions, or \
         use --elastic"
    } else if train.private {
        "stores its random generators in the cluster; use job.rounds() in a private job"
    } else if sends_weights && !is_mean(job.get_combine()) {
        "sends weights, but the job's `combine` needs changes; pass outer=raftgrid.FedAvg()"
    } else {
        return Ok(());
    };
    Err(invalid("raftgrid.Run", why))
}

/// Returns why the job must pause, if all shards have computed a round beyond its limit. Only then
/// is it certain that the script doesn't end with the limit.
pub(super) fn beyond_limit(job_row: &JobRow, round: &RoundRow) -> Option<String> {
    let job = job_row.get_job();
    let limit = job.get_spec().get_train().rounds;
    let is_beyond = round.round >= limit && round.phase == RoundPhase::ROUND_SEALED;
    (job.pins_shards && is_beyond).then(|| {
        format!("the script's loop needs more than {limit} rounds; resume it with more --rounds")
    })
}

/// Returns why the job must pause, if a replay is this far from the accepted step. A user who
/// resumes the job accepts that for all steps so far.
pub(super) fn divergence(
    job_row: &JobRow,
    accepted: &ContributionRow,
    distance: f64,
) -> Option<String> {
    let job = job_row.get_job();
    let is_new = accepted.position > job_row.divergence_position;
    let may_pause = job.pins_shards && job.phase == JobPhase::JOB_RUNNING;
    (may_pause && is_new && distance > REPLAY_DISTANCE_MAX).then(|| {
        format!(
            "after a restart, shard {} repeated round {} with another result (relative distance \
             {distance:.2}); pass each object that the loop changes to raftgrid.Run, keep counters \
             in run.state, and seed the data; or resume the job to accept the difference",
            accepted.shard, accepted.round
        )
    })
}
