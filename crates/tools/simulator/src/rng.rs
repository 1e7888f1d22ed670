//! The random numbers of a run, and hashes of its events.

use raftgrid_base::SplitMix64;
pub use raftgrid_base::mix;

/// A stream of random numbers. The same seed gives the same stream.
#[derive(Clone, Debug)]
pub struct Rng(SplitMix64);

impl Rng {
    pub fn new(seed: u64) -> Self {
        Self(SplitMix64::new(seed))
    }

    /// Returns an independent stream. Numbers drawn from it don't affect the numbers of this
    /// stream.
    pub fn split(&mut self) -> Self {
        Self::new(self.next())
    }

    #[allow(clippy::should_implement_trait, reason = "not an iterator: it never ends")]
    pub fn next(&mut self) -> u64 {
        self.0.next_u64()
    }

    /// Returns a number below `bound`, or 0 if `bound` is 0.
    pub fn below(&mut self, bound: u64) -> u64 {
        self.0.below(bound)
    }

    /// Returns a number in `low..=high`.
    pub fn between(&mut self, low: u64, high: u64) -> u64 {
        low + self.below(high - low + 1)
    }

    /// Returns true with a probability of `per_mille` / 1000.
    pub fn chance(&mut self, per_mille: u64) -> bool {
        self.below(1_000) < per_mille
    }

    /// Returns a random item, or `None` if there are none.
    pub fn pick<'a, T>(&mut self, items: &'a [T]) -> Option<&'a T> {
        items.get(usize::try_from(self.below(items.len() as u64)).unwrap_or(0))
    }

    /// Returns an exponentially distributed number with this mean, at most eight times the mean.
    pub fn around(&mut self, mean: u64) -> u64 {
        let uniform = (self.next() >> 11) as f64 / (1_u64 << 53) as f64;
        let drawn = -(1.0 - uniform).ln() * mean as f64;
        (drawn as u64).min(mean.saturating_mul(8))
    }
}

/// Returns a hash of `bytes`. It isn't cryptographic.
pub fn hash_bytes(bytes: &[u8]) -> u64 {
    let mut hash = bytes.len() as u64;
    let (chunks, rest) = bytes.as_chunks();
    for chunk in chunks {
        let word = u64::from_be_bytes(*chunk);
        hash = mix(hash.wrapping_add(0x9E37_79B9_7F4A_7C15) ^ word);
    }
    let rest = rest.iter().fold(1_u64, |word, byte| (word << 8) | u64::from(*byte));
    mix(hash.wrapping_add(0x9E37_79B9_7F4A_7C15) ^ rest)
}
