//! Exponential backoff with jitter. The jitter comes from a seeded generator, so that a step can be
//! replayed.

use raftgrid_base::{Backoff, SplitMix64};

use crate::config::Config;
use crate::types::Millis;

/// Computes retry delays. The seed comes from the configuration and differs between replicas.
#[derive(Debug)]
pub struct Jitter {
    random: SplitMix64,
}

impl Jitter {
    pub fn new(seed: u64) -> Self {
        Self { random: SplitMix64::new(seed) }
    }

    /// Returns the delay after `failures` earlier failures: doubled for each failure, capped, and
    /// then drawn from the upper half of that value.
    pub fn backoff(&mut self, config: &Config, failures: u32) -> Millis {
        Backoff { first_ms: config.backoff_ms, max_ms: config.backoff_ms_max }
            .jittered_ms(failures, self.random.next_u64())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backoff_grows_to_its_cap_and_stays_between_half_and_whole() {
        let config = Config::local();
        let mut jitter = Jitter::new(7);
        for (failures, whole) in [(0, 250), (1, 500), (3, 2_000), (5, 5_000), (60, 5_000)] {
            for _ in 0..100 {
                let pause = jitter.backoff(&config, failures);
                assert!((whole / 2..=whole).contains(&pause), "{failures} failures: {pause}");
            }
        }
    }

    #[test]
    fn the_same_seed_draws_the_same_pauses() {
        let config = Config::lan();
        let pauses = |seed| {
            let mut jitter = Jitter::new(seed);
            (0..20).map(|n| jitter.backoff(&config, n)).collect::<Vec<_>>()
        };
        assert_eq!(pauses(1), pauses(1));
        assert_ne!(pauses(1), pauses(2));
    }
}
