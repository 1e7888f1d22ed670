//! Decides whether the raft thread runs an fsync itself.
//!
//! Passing an fsync to the thread `raft-sync` wakes two threads. On a fast disk, that takes longer
//! than the fsync. So the raft thread runs it while no other input waits. But during that time the
//! thread handles no input, and proposals are not packed. So after a slow fsync, or if inputs
//! queued up during one, the next fsyncs go to `raft-sync`. So does the first fsync after a quiet
//! time: the disk may have become busy with other files since, and no heartbeat would leave.

use std::time::Duration;

/// An fsync that takes longer is slow. This is far below any election timeout.
const SLOW: Duration = Duration::from_millis(20);
/// After this time without an fsync, the speed of the disk is unknown.
const QUIET: Duration = Duration::from_millis(20);
/// Number of fsyncs that go to `raft-sync` after inputs queued up.
const PAUSE_BUSY: u32 = 64;
/// The same number after a slow fsync. Each further slow one doubles it.
const PAUSE_SLOW_MIN: u32 = 64;
const PAUSE_SLOW_MAX: u32 = 1 << 20;
/// After this many fast fsyncs, the disk counts as fast again.
const FAST_AGAIN: u32 = 1_024;

pub(super) struct InlineSync {
    /// Number of fsyncs that still go to `raft-sync`.
    pause: u32,
    /// Value of `pause` after the next slow fsync.
    pause_slow: u32,
    /// Number of fast fsyncs since the last slow one.
    fast: u32,
}

impl InlineSync {
    pub(super) fn new() -> Self {
        Self { pause: 0, pause_slow: PAUSE_SLOW_MIN, fast: 0 }
    }

    /// Returns whether the raft thread may run the next fsync, if the last one began `quiet` ago.
    pub(super) fn allows(&self, quiet: Duration) -> bool {
        self.pause == 0 && quiet <= QUIET
    }

    /// Records that `raft-sync` got an fsync.
    pub(super) fn note_handed_off(&mut self) {
        self.pause = self.pause.saturating_sub(1);
    }

    /// Records an fsync on the raft thread: its duration, and whether inputs queued up during it.
    pub(super) fn note(&mut self, took: Duration, backlog: bool) {
        if took > SLOW {
            self.pause = self.pause_slow;
            self.pause_slow = (self.pause_slow * 2).min(PAUSE_SLOW_MAX);
            self.fast = 0;
            return;
        }
        self.fast += 1;
        if self.fast == FAST_AGAIN {
            self.fast = 0;
            self.pause_slow = PAUSE_SLOW_MIN;
        }
        if backlog {
            self.pause = PAUSE_BUSY;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pause(inline: &mut InlineSync) -> u32 {
        let mut handed_off = 0;
        while !inline.allows(Duration::ZERO) {
            inline.note_handed_off();
            handed_off += 1;
        }
        handed_off
    }

    #[test]
    fn the_first_fsync_after_a_quiet_time_is_handed_off() {
        let inline = InlineSync::new();
        assert!(inline.allows(QUIET));
        assert!(!inline.allows(QUIET * 2));
    }

    #[test]
    fn each_slow_fsync_doubles_the_pause() {
        let mut inline = InlineSync::new();
        assert_eq!(pause(&mut inline), 0);
        inline.note(SLOW, false);
        assert_eq!(pause(&mut inline), 0, "an fsync at the limit is not slow");
        inline.note(SLOW * 2, false);
        assert_eq!(pause(&mut inline), PAUSE_SLOW_MIN);
        inline.note(Duration::from_secs(1), false);
        assert_eq!(pause(&mut inline), 2 * PAUSE_SLOW_MIN);
        inline.note(Duration::from_micros(100), true);
        assert_eq!(pause(&mut inline), PAUSE_BUSY);
        for _ in 0..40 {
            inline.note(Duration::from_secs(1), false);
        }
        assert_eq!(pause(&mut inline), PAUSE_SLOW_MAX);
        (0..FAST_AGAIN).for_each(|_| inline.note(SLOW, false));
        inline.note(SLOW * 2, false);
        assert_eq!(
            pause(&mut inline),
            PAUSE_SLOW_MIN,
            "the pause is short again after many fast fsyncs"
        );
    }
}
