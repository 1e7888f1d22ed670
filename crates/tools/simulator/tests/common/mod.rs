//! The seeds of the simulator's tests.

use std::ops::Range;

/// Returns `count` seeds from 1 on. Campaigns ask for more, and for new ones.
pub fn seeds(count: u64) -> Range<u64> {
    let first = number_from_env("RAFTGRID_TEST_SEED", 1);
    let percent = number_from_env("RAFTGRID_SEEDS_PERCENT", 100);
    first..first + (count * percent).div_ceil(100)
}

fn number_from_env(name: &str, default: u64) -> u64 {
    std::env::var(name).map_or(default, |text| text.parse().expect("a number"))
}
