//! Decides which jobs let their workers hold and sum the gradients (decision 0083).

use crate::v1::Job;

/// Returns whether the workers of this train job may be its aggregators.
pub fn may_be_workers(job: &Job) -> bool {
    !hides_gradients(job) && !guards_against_workers(job)
}

/// An aggregator sees a slice of every gradient.
fn hides_gradients(job: &Job) -> bool {
    let train = job.get_spec().get_train();
    train.private || !train.sites.is_empty()
}

/// A worker could evade these guards, if it stated its own norm and summed a part of the update.
fn guards_against_workers(job: &Job) -> bool {
    let combine = job.get_combine();
    let is_plain_mean = matches!(combine.get_strategy(), "" | "mean") && combine.clip_norm == 0.0;
    !is_plain_mean || job.get_spec().get_train().norm_limit > 0.0
}
