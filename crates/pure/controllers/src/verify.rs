//! Selects the shards that are computed twice, to verify their results.

use raftgrid_proto::v1::{AssignmentRow, TrainSpec};
use sha2::{Digest, Sha256};

use crate::view::{JobView, View};

/// Returns whether the shard is computed twice in this round, even if the round waits for that.
/// Shard 0 is, until the job has compared one result.
pub(crate) fn must_verify(view: &View, job: &JobView, round: u64, shard: u32) -> bool {
    let train = job.train();
    let is_first = shard == 0 && (round == 0 || lacks_comparison(view, job, round));
    let is_sampled = sample(train.seed, round, shard) < train.verify;
    may_verify(train) && (is_first || (is_sampled && !train.verifies_when_idle))
}

/// Returns the shards of this round that idle trainers verify, in the order in which they are
/// taken. `spare` trainers have no shard at all, so each of them can take one.
pub(crate) fn for_idle_trainers(train: &TrainSpec, round: u64, spare: usize) -> Vec<u32> {
    if !may_verify(train) || !train.verifies_when_idle {
        return Vec::new();
    }
    let mut drawn: Vec<(f64, u32)> =
        (0..train.shards).map(|shard| (sample(train.seed, round, shard), shard)).collect();
    drawn.sort_by(|a, b| a.0.total_cmp(&b.0));
    let sampled = drawn.partition_point(|(number, _)| *number < train.verify);
    drawn.into_iter().take(sampled.max(spare)).map(|(_, shard)| shard).collect()
}

/// In a private job, a second gradient would differ, and reveal more of the data.
fn may_verify(train: &TrainSpec) -> bool {
    train.verify > 0.0 && !train.private
}

/// Whether no result was compared yet, and no verification of the round before is under way.
fn lacks_comparison(view: &View, job: &JobView, round: u64) -> bool {
    let before = job.head().filter(|head| head.row.round < round).unwrap_or(&job.before);
    let is_under_way = |held: &AssignmentRow| {
        let it = held.get_assignment();
        !held.answered && it.is_verification() && view.lease_is_open(&it.task_id, it.epoch)
    };
    job.row.get_job().comparisons() == 0 && !before.assignments_of(0).any(is_under_way)
}

/// Returns a number from 0 to 1, uniformly distributed, from the SHA-256 of (seed, round, shard).
fn sample(seed: u64, round: u64, shard: u32) -> f64 {
    let mut hash = Sha256::new();
    hash.update(b"raftgrid/verify/v1");
    hash.update(seed.to_be_bytes());
    hash.update(round.to_be_bytes());
    hash.update(shard.to_be_bytes());
    let digest = hash.finalize();
    let head = digest.iter().take(8).fold(0u64, |head, byte| head << 8 | u64::from(*byte));
    head as f64 / 2f64.powi(64)
}

#[cfg(test)]
mod tests {
    use super::sample;

    #[test]
    fn verification_draws_about_the_share_that_was_asked_for() {
        let sampled_below = |share: f64| {
            (0..10_000u32).filter(|n| sample(7, u64::from(n / 6), n % 6) < share).count()
        };
        assert!((50..=150).contains(&sampled_below(0.01)), "{}", sampled_below(0.01));
        assert_eq!(sampled_below(1.0), 10_000);
        assert_ne!(sample(7, 1, 0), sample(8, 1, 0));
    }
}
