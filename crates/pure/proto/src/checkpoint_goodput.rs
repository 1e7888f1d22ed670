//! The goodput of a program with checkpoints, and the interval of saves that would raise it.

use crate::v1::{CheckpointGoodput, RestartCost};

impl RestartCost {
    /// Returns the name and the milliseconds of each part.
    pub fn parts(&self) -> [(&'static str, u64); 4] {
        [
            ("finding", self.finding_ms),
            ("restoring", self.restoring_ms),
            ("starting", self.starting_ms),
            ("repeating", self.repeating_ms),
        ]
    }
}

impl CheckpointGoodput {
    /// Returns the name and the milliseconds of each cause of lost time.
    pub fn losses(&self) -> impl Iterator<Item = (&'static str, u64)> + use<> {
        [("saving", self.saving_ms)].into_iter().chain(self.get_lost().parts())
    }

    /// Returns which share of the time on nodes so many milliseconds are, from 0 to 1.
    pub fn share(&self, ms: u64) -> f64 {
        let lost_ms: f64 = self.losses().map(|(_, ms)| ms as f64).sum();
        ms as f64 / (self.computing_ms as f64 + lost_ms).max(1.0)
    }

    /// Returns the mean time between two stored checkpoints, or `None` before the first.
    pub fn interval_ms(&self) -> Option<u64> {
        (self.computing_ms + self.saving_ms).checked_div(self.saves)
    }

    /// Returns the mean time of work between two failures, or `None` before the first.
    pub fn failure_interval_ms(&self) -> Option<u64> {
        let worked_ms = self.computing_ms + self.saving_ms + self.get_lost().repeating_ms;
        worked_ms.checked_div(self.failures)
    }

    /// Returns the interval of saves that loses the least time, by Young's formula. It is at least
    /// the time of an upload, because no more checkpoints could be stored.
    pub fn best_interval_ms(&self) -> Option<u64> {
        let save_ms = self.saving_ms.checked_div(self.saves)?;
        let square = save_ms.saturating_mul(2).saturating_mul(self.failure_interval_ms()?);
        Some(square.isqrt().max(self.storing_ms / self.saves))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_best_interval_balances_saves_and_repeated_work() {
        // Each save takes 20 s, and one failure comes in 10 hours.
        let mut goodput = CheckpointGoodput {
            computing_ms: 35_800_000,
            saving_ms: 200_000,
            saves: 10,
            ..CheckpointGoodput::default()
        };
        assert_eq!((goodput.interval_ms(), goodput.best_interval_ms()), (Some(3_600_000), None));
        goodput.failures = 1;
        assert_eq!(goodput.best_interval_ms(), Some(1_200_000));
        goodput.storing_ms = 10 * 2_000_000;
        assert_eq!(goodput.best_interval_ms(), Some(2_000_000));
    }
}
