//! How many seeds the tests run.

/// Scales a number of seeds by `RAFTGRID_SEEDS_PERCENT`. `make quick` runs fewer.
pub fn scaled(seeds: u64) -> u64 {
    let percent =
        std::env::var("RAFTGRID_SEEDS_PERCENT").map_or(100, |text| text.parse().expect("a number"));
    (seeds * percent).div_ceil(100)
}
