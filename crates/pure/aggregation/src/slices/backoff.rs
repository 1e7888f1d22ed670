//! Exponential backoff that counts rounds. A call to a worker behind a firewall takes seconds to
//! fail, so a machine must not repeat it in each round.

use crate::limits::BACKOFF_ROUNDS_MAX;

#[derive(Clone, Copy, Debug, Default)]
pub struct RoundBackoff {
    /// The round of the last failure.
    failed_round: u64,
    /// Rounds from there to the next try. It is 0 after a success.
    pause: u64,
}

impl RoundBackoff {
    /// Returns whether to try in this round.
    pub fn allows(&self, round: u64) -> bool {
        round.checked_sub(self.failed_round).is_none_or(|since| since >= self.pause)
    }

    /// Records the result of a try. The first failure affects only its own round.
    pub fn record(&mut self, round: u64, is_success: bool) {
        *self = if is_success {
            Self::default()
        } else {
            Self { failed_round: round, pause: (4 * self.pause).clamp(1, BACKOFF_ROUNDS_MAX) }
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failures_make_tries_rare_until_one_succeeds() {
        let mut backoff = RoundBackoff::default();
        let mut tried = Vec::new();
        for round in 0..2_392 {
            if backoff.allows(round) {
                tried.push(round);
                backoff.record(round, round == 2_389);
            }
        }
        assert_eq!(tried, [0, 1, 5, 21, 85, 341, 1_365, 2_389, 2_390, 2_391]);
    }
}
