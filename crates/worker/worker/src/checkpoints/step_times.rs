//! Follows the steps of a member's program, for the goodput of its job. A pure state machine.

use raftgrid_proto::v1::ProgramProgress;

use crate::progress::Steps;

/// All times are those since the boot, in milliseconds.
pub(super) struct StepTimes {
    started_ms: u64,
    first_ms: u64,
    newest: Option<Steps>,
    /// The time of one step, between the two samples with the quickest ones.
    step_ms: u64,
    longest_pause_ms: u64,
}

impl StepTimes {
    pub(super) fn new(started_ms: u64) -> Self {
        Self { started_ms, first_ms: 0, newest: None, step_ms: u64::MAX, longest_pause_ms: 0 }
    }

    /// Returns whether these are the first steps.
    pub(super) fn add(&mut self, steps: Steps) -> bool {
        let Some(before) = self.newest else {
            self.first_ms = steps.at_ms;
            self.newest = Some(steps);
            return true;
        };
        if let Some(count @ 1..) = steps.count.checked_sub(before.count) {
            let elapsed_ms = steps.at_ms.saturating_sub(before.at_ms);
            self.step_ms = self.step_ms.min(elapsed_ms / count);
            self.longest_pause_ms = self.longest_pause_ms.max(elapsed_ms - count * self.step_ms);
            self.newest = Some(steps);
        }
        false
    }

    /// Returns the longest pause since the last call. A save is usually the longest one.
    pub(super) fn take_pause_ms(&mut self) -> u64 {
        std::mem::take(&mut self.longest_pause_ms)
    }

    pub(super) fn progress(&self, now_ms: u64, has_ended: bool) -> ProgramProgress {
        let age_ms = |at_ms: u64| self.newest.map_or(0, |_| now_ms.saturating_sub(at_ms));
        ProgramProgress {
            start_age_ms: now_ms.saturating_sub(self.started_ms),
            has_steps: self.newest.is_some(),
            first_step_age_ms: age_ms(self.first_ms),
            last_step_age_ms: age_ms(self.newest.map_or(0, |it| it.at_ms)),
            has_ended,
            ..ProgramProgress::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pause_is_the_time_beyond_that_of_its_steps() {
        let mut times = StepTimes::new(1_000);
        let samples = [(1, 4_000), (3, 4_200), (3, 4_200), (5, 7_400), (7, 7_600)];
        let are_first = samples.map(|(count, at_ms)| times.add(Steps { count, at_ms }));
        assert_eq!(are_first, [true, false, false, false, false]);
        assert_eq!([times.take_pause_ms(), times.take_pause_ms()], [3_000, 0]);
        let it = times.progress(9_000, true);
        let ages_ms = [it.start_age_ms, it.first_step_age_ms, it.last_step_age_ms];
        assert_eq!(ages_ms, [8_000, 5_000, 1_400]);
    }
}
