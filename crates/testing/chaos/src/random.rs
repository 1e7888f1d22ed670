//! The random numbers of a run (SplitMix64). They determine the faults, their victims and
//! durations, and the clients' operations.
//!
//! The same seed gives the same choices, but the timing of real processes still varies. Only the
//! simulator can replay a whole run.

use raftgrid_base::SplitMix64;

/// A stream of random numbers.
#[derive(Clone, Debug)]
pub struct Rng(SplitMix64);

impl Rng {
    /// Creates the stream with this number. Streams of the same seed are independent of each other.
    pub fn new(seed: u64, stream: u64) -> Self {
        let mut rng = Self(SplitMix64::new(seed ^ stream.wrapping_mul(0xd134_2543_de82_ef95)));
        rng.next();
        rng
    }

    #[allow(clippy::should_implement_trait, reason = "not an iterator: it never ends")]
    pub fn next(&mut self) -> u64 {
        self.0.next_u64()
    }

    /// Returns a number in `0..end`. `end` must be at least 1.
    pub fn below(&mut self, end: u64) -> u64 {
        self.0.below(end)
    }

    /// Returns a number in `from..to`.
    pub fn between(&mut self, from: u64, to: u64) -> u64 {
        from + self.below(to.saturating_sub(from))
    }

    /// Returns true with a probability of 1/`n`.
    pub fn one_in(&mut self, n: u64) -> bool {
        self.below(n) == 0
    }

    /// Returns a random item. `from` must not be empty.
    pub fn pick<'a, T>(&mut self, from: &'a [T]) -> &'a T {
        &from[self.below(from.len() as u64) as usize]
    }
}
