//! Truncated exponential backoff.

use core::time::Duration;

/// Delays between retries. The first is `first_ms`, and each further one is twice as long, up to
/// `max_ms`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Backoff {
    pub first_ms: u64,
    pub max_ms: u64,
}

impl Backoff {
    /// Returns the delay after a failure. `earlier` counts the failures in a row before that one.
    pub fn delay_ms(self, earlier: u32) -> u64 {
        self.first_ms.saturating_mul(2_u64.saturating_pow(earlier)).min(self.max_ms)
    }

    pub fn delay(self, earlier: u32) -> Duration {
        Duration::from_millis(self.delay_ms(earlier))
    }

    /// Returns a time between half the delay and the whole one ("equal jitter"). `random` is any
    /// random number.
    pub fn jittered_ms(self, earlier: u32, random: u64) -> u64 {
        let whole = self.delay_ms(earlier);
        let half = whole / 2;
        half + random % (whole - half + 1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BACKOFF: Backoff = Backoff { first_ms: 250, max_ms: 5_000 };

    #[test]
    fn delays_double_up_to_the_limit() {
        assert_eq!([0, 1, 2, 4].map(|earlier| BACKOFF.delay_ms(earlier)), [250, 500, 1_000, 4_000]);
        assert_eq!(
            [5, 20, 63, 64, 65, u32::MAX].map(|earlier| BACKOFF.delay_ms(earlier)),
            [5_000; 6]
        );
    }

    #[test]
    fn jitter_covers_the_upper_half_of_the_delay() {
        assert_eq!(
            [0, 1, 250, 251].map(|random| BACKOFF.jittered_ms(1, random)),
            [250, 251, 500, 250]
        );
    }
}
