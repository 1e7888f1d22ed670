//! Decides from samples of an attempt how long it has been idle, or stuck. A pure state machine.
//!
//! Three kinds of signs count, and each is also a sign of the next kind:
//!
//! 1. *Progress*: output, a step of an optimizer, or a change in the checkpoint folder.
//! 2. *Work*: it moves bytes, its memory changes, a helper computes, or its stack changes.
//! 3. *Life*: a rank uses a processor, or its main thread wakes up.

use raftgrid_proto::v1::Activity;

use crate::limits::{
    BUSY_PERCENT, BUSY_PERCENT_MAX, DUMP_IDLE_MS, DUMP_INTERVAL_MS, DUMP_STUCK_MS, HELPERS_PERCENT,
    RECORDER_DUMP_MS, RHYTHM_SAMPLES, RHYTHM_STEPS, WORK_READ_BYTES, WORK_RESIDENT_BYTES,
    WORK_WRITTEN_BYTES,
};
use crate::progress::FolderProgress;

/// The numbers are sums over the processes of an attempt, since their starts.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Sample {
    pub(super) log_bytes: u64,
    /// Of the rank with the most.
    pub(super) steps: u64,
    pub(super) folder: FolderProgress,
    pub(super) written_bytes: u64,
    pub(super) read_bytes: u64,
    pub(super) resident_bytes: u64,
    pub(super) ranks: u64,
    pub(super) ranks_cpu_ms: u64,
    pub(super) is_rank_runnable: bool,
    /// Of all other processes, such as data loaders and compilers.
    pub(super) helpers_cpu_ms: u64,
    pub(super) is_helper_runnable: bool,
    /// Of the main threads of the ranks.
    pub(super) wakeups: u64,
}

#[derive(Debug, Default)]
pub(super) struct ActivityTracker {
    last: Sample,
    activity: Activity,
    /// Since the last progress.
    pause_ms: u64,
    /// In that time.
    longest_idle_ms: u64,
    samples_with_progress: u64,
    /// Since the last dump of the stacks. `None` if there was none since the last work.
    dumped_ms: Option<u64>,
    /// For so long, the flight recorders may still write.
    recording_ms: u64,
}

impl ActivityTracker {
    pub(super) fn activity(&self) -> &Activity {
        &self.activity
    }

    /// Takes a sample, `elapsed_ms` after the one before.
    pub(super) fn add(&mut self, elapsed_ms: u64, sample: Sample) {
        let last = std::mem::replace(&mut self.last, sample);
        let change = |of: fn(&Sample) -> u64| of(&sample).abs_diff(of(&last));
        let progress = |it: &Sample| (it.log_bytes, it.steps, it.folder.changes);
        let is_progress = progress(&sample) != progress(&last);
        let busy_percent = (BUSY_PERCENT * sample.ranks).min(BUSY_PERCENT_MAX);
        // A dump wakes the ranks, and they write it.
        let is_dumping = self.dumped_ms == Some(0) || self.recording_ms > 0;
        let own_change = |of: fn(&Sample) -> u64| if is_dumping { 0 } else { change(of) };
        // On a crowded machine, a process that computes gets little time, but it always wants more.
        let lasts = |of: fn(&Sample) -> bool| of(&sample) && of(&last);
        let is_work = is_progress
            || own_change(|it| it.written_bytes) >= WORK_WRITTEN_BYTES
            || own_change(|it| it.resident_bytes) >= WORK_RESIDENT_BYTES
            || change(|it| it.read_bytes) >= WORK_READ_BYTES
            || 100 * change(|it| it.helpers_cpu_ms) > HELPERS_PERCENT * elapsed_ms
            || lasts(|it| it.is_helper_runnable);
        let is_alive = is_work
            || 100 * change(|it| it.ranks_cpu_ms) > busy_percent * elapsed_ms
            || lasts(|it| it.is_rank_runnable)
            || own_change(|it| it.wakeups) > 0;
        self.pass(elapsed_ms);
        if is_alive {
            self.activity.idle_ms = 0;
        }
        if is_work {
            self.note_work();
        }
        if is_progress {
            self.note_progress(&sample);
        }
        self.activity.has_checkpoint = sample.folder.has_saved || sample.folder.has_resumed;
    }

    fn pass(&mut self, elapsed_ms: u64) {
        self.activity.idle_ms += elapsed_ms;
        self.activity.stuck_ms += elapsed_ms;
        self.pause_ms += elapsed_ms;
        self.recording_ms = self.recording_ms.saturating_sub(elapsed_ms);
        self.dumped_ms = self.dumped_ms.map(|ms| ms + elapsed_ms.max(1));
        self.longest_idle_ms = self.longest_idle_ms.max(self.activity.idle_ms);
    }

    pub(super) fn expect_recordings(&mut self) {
        self.recording_ms = RECORDER_DUMP_MS;
    }

    /// Also call it when the stack of a rank has changed.
    pub(super) fn note_work(&mut self) {
        self.activity.stuck_ms = 0;
        self.dumped_ms = None;
    }

    fn note_progress(&mut self, sample: &Sample) {
        let pause_ms = std::mem::take(&mut self.pause_ms);
        let idle_ms = std::mem::take(&mut self.longest_idle_ms);
        let activity = &mut self.activity;
        if activity.has_rhythm {
            activity.longest_pause_ms = activity.longest_pause_ms.max(pause_ms);
            activity.longest_idle_ms = activity.longest_idle_ms.max(idle_ms);
        }
        self.samples_with_progress += 1;
        activity.has_rhythm |= sample.steps >= RHYTHM_STEPS
            || (sample.folder.has_saved && self.samples_with_progress >= RHYTHM_SAMPLES);
    }

    /// Returns whether the ranks must dump their stacks now, and assumes that they do. The signal
    /// for that interrupts a program, so a working one gets it seldom.
    pub(super) fn take_dump(&mut self) -> bool {
        let Activity { idle_ms, stuck_ms, .. } = self.activity;
        let is_due = match self.dumped_ms {
            _ if idle_ms >= DUMP_IDLE_MS => self.dumped_ms.is_none_or(|ms| ms > idle_ms),
            Some(dumped_ms) => stuck_ms >= DUMP_STUCK_MS && dumped_ms >= DUMP_INTERVAL_MS,
            None => stuck_ms >= DUMP_STUCK_MS,
        };
        if is_due {
            self.dumped_ms = Some(0);
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SAMPLE_MS: u64 = 2_000;
    const MINUTE: u64 = 60_000;

    struct Program(ActivityTracker, Sample);

    impl Program {
        fn after_steps() -> Self {
            let mut program =
                Self(ActivityTracker::default(), Sample { ranks: 1, ..Sample::default() });
            program.run(MINUTE, |it| it.steps += 1);
            program
        }

        /// Returns the number of dumps.
        fn run(&mut self, ms: u64, change: fn(&mut Sample)) -> u64 {
            let Self(tracker, sample) = self;
            let mut dumps = 0;
            for _ in 0..ms / SAMPLE_MS {
                change(sample);
                tracker.add(SAMPLE_MS, *sample);
                if tracker.take_dump() {
                    dumps += 1;
                    sample.wakeups += 1;
                    sample.written_bytes += 1_000;
                }
            }
            dumps
        }

        fn times(&self) -> (u64, u64) {
            (self.0.activity.idle_ms, self.0.activity.stuck_ms)
        }
    }

    #[test]
    fn a_rank_that_waits_is_idle_and_its_only_dump_does_not_change_that() {
        let mut program = Program::after_steps();
        let background = |it: &mut Sample| {
            it.ranks_cpu_ms += 20;
            it.read_bytes += 5_000;
            it.written_bytes += 8;
        };
        assert_eq!(program.run(15 * MINUTE, background), 1);
        assert_eq!(program.times(), (15 * MINUTE, 15 * MINUTE));
        assert_eq!(program.0.activity.longest_idle_ms, SAMPLE_MS);
        program.run(SAMPLE_MS, |it| it.log_bytes += 1);
        let Activity { longest_idle_ms, longest_pause_ms, .. } = program.0.activity;
        assert!(longest_idle_ms >= 15 * MINUTE && longest_pause_ms >= 15 * MINUTE);
    }

    #[test]
    fn a_rank_that_spins_is_stuck_and_is_asked_for_its_stack_only_late() {
        let mut program = Program::after_steps();
        assert_eq!(program.run(3 * MINUTE, |it| it.ranks_cpu_ms += SAMPLE_MS), 0);
        assert!(program.run(7 * MINUTE, |it| it.ranks_cpu_ms += SAMPLE_MS) > 30);
        assert_eq!(program.times(), (0, 10 * MINUTE));
    }

    #[test]
    fn a_download_a_save_a_compiler_and_growing_data_are_work() {
        let all: [fn(&mut Sample); 4] = [
            |it| it.written_bytes += 1_000,
            |it| it.read_bytes += 10 << 20,
            |it| it.helpers_cpu_ms += SAMPLE_MS,
            |it| it.resident_bytes += 1 << 20,
        ];
        for work in all {
            let mut program = Program::after_steps();
            assert_eq!((program.run(15 * MINUTE, work), program.times()), (0, (0, 0)));
        }
    }

    #[test]
    fn a_process_that_waits_for_a_processor_counts_like_one_that_has_it() {
        let times_with = |change| {
            let mut program = Program::after_steps();
            program.run(MINUTE, change);
            program.times()
        };
        assert_eq!(times_with(|it| it.is_helper_runnable = true), (0, 0));
        assert_eq!(times_with(|it| it.is_rank_runnable = true), (0, MINUTE));
        assert_eq!(times_with(|it| it.is_helper_runnable ^= true), (MINUTE, MINUTE));
    }

    #[test]
    fn output_alone_is_no_rhythm_and_the_start_is_no_pause() {
        let mut program = Program(ActivityTracker::default(), Sample::default());
        program.run(MINUTE, |it| it.log_bytes += 1);
        program.run(15 * MINUTE, |_| ());
        assert!(!program.0.activity.has_rhythm);
        program.1.folder.has_saved = true;
        program.run(MINUTE, |it| it.folder.changes += 1);
        let Activity { has_rhythm, has_checkpoint, longest_pause_ms, .. } = program.0.activity;
        assert_eq!((has_rhythm, has_checkpoint, longest_pause_ms), (true, true, SAMPLE_MS));
    }
}
