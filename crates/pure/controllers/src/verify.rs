//! Selects the shards that are computed twice, to verify their results.

use raftgrid_proto::v1::TrainSpec;
use sha2::{Digest, Sha256};

use crate::view::JobView;

/// Returns whether the shard is computed twice in this round. A hash selects the fraction `verify`
/// of all (round, shard) pairs. Shard 0 is also selected in round 0 and until the first comparison
/// was made, so that every job with `verify` compares at least one result. A second trainer
/// must replay the steps since the shard's state was stored, so such shards are selected less
/// often.
pub(crate) fn wants_verify(train: &TrainSpec, job: &JobView, round: u64, shard: u32) -> bool {
    // A second gradient would differ, and reveal more of the data.
    if train.verify <= 0.0 || train.private {
        return false;
    }
    let has_compared = job.row.get_job().compared > 0 || job.row.get_job().mismatches > 0;
    let first = shard == 0 && (round == 0 || !has_compared);
    let before = job.head().filter(|head| head.row.round < round).unwrap_or(&job.before);
    let replayed =
        before.submitted.get(&shard).map_or(0, |row| row.get_description().replayed_rounds);
    first || sample(train.seed, round, shard) * f64::from(1 + replayed) < train.verify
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
