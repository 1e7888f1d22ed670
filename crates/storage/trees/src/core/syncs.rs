//! Decides when outputs and checkpoints leave the link to the syncs of trainers on this machine.
//!
//! A sync can wait for an absent trainer, and the next one can follow at once. So uploads pause for
//! at most half of the time: they make up for each pause, like a leaky bucket.

use crate::limits::SYNC_PAUSE_MS;

/// All times are monotonic milliseconds.
#[derive(Debug, Default)]
pub struct Syncs {
    running: u32,
    /// The pauses that the uploads haven't made up for.
    debt_ms: u64,
    /// The debt has reached its limit, and isn't paid yet.
    is_paying: bool,
    updated_ms: u64,
}

impl Syncs {
    pub fn begin(&mut self, now_ms: u64) {
        self.update(now_ms);
        self.running += 1;
    }

    pub fn end(&mut self, now_ms: u64) {
        self.update(now_ms);
        self.running -= 1;
    }

    /// Whether an upload must wait before its next message.
    pub fn must_yield(&mut self, now_ms: u64) -> bool {
        self.update(now_ms);
        self.is_pausing()
    }

    fn is_pausing(&self) -> bool {
        self.running > 0 && !self.is_paying
    }

    fn update(&mut self, now_ms: u64) {
        let elapsed_ms = now_ms.saturating_sub(std::mem::replace(&mut self.updated_ms, now_ms));
        self.debt_ms = match self.is_pausing() {
            true => SYNC_PAUSE_MS.min(self.debt_ms + elapsed_ms),
            false => self.debt_ms.saturating_sub(elapsed_ms),
        };
        self.is_paying = self.debt_ms == SYNC_PAUSE_MS || (self.is_paying && self.debt_ms > 0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the paused milliseconds of 100 rounds, and the longest pause.
    fn pauses(sync_ms: u64, compute_ms: u64) -> (u64, u64) {
        let mut syncs = Syncs::default();
        let mut total_ms = 0;
        let mut longest_ms = 0;
        let mut current_ms = 0;
        let round_ms = sync_ms + compute_ms;
        for now_ms in (0..100 * round_ms).step_by(100) {
            match now_ms % round_ms {
                0 => syncs.begin(now_ms),
                phase_ms if phase_ms == sync_ms => syncs.end(now_ms),
                _ => {}
            }
            let paused_ms = 100 * u64::from(syncs.must_yield(now_ms));
            total_ms += paused_ms;
            current_ms = if paused_ms > 0 { current_ms + paused_ms } else { 0 };
            longest_ms = longest_ms.max(current_ms);
        }
        (total_ms, longest_ms)
    }

    #[test]
    fn uploads_pause_for_all_of_a_short_sync() {
        assert_eq!(pauses(2_000, 3_000), (100 * 2_000, 2_000));
    }

    #[test]
    fn uploads_get_half_of_the_time_beside_long_or_frequent_syncs() {
        for (sync_ms, compute_ms) in [(60_000, 100), (900, 100), (4_000, 1_000)] {
            let (total_ms, longest_ms) = pauses(sync_ms, compute_ms);
            let half_ms = 50 * (sync_ms + compute_ms);
            assert!((half_ms * 9 / 10..=half_ms + SYNC_PAUSE_MS).contains(&total_ms), "{total_ms}");
            assert!(longest_ms <= SYNC_PAUSE_MS);
        }
    }
}
