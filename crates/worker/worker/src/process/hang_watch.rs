//! Samples the processes of a gang's member for its heartbeats. The leader decides whether the gang
//! hangs.

use std::collections::BTreeMap;

use raftgrid_os::clock::boottime_ms;
use raftgrid_proto::limits::{HANG_STUCK_MS, RANK_STACKS_MAX};
use raftgrid_proto::v1::{Activity, RankStack};
use rustix::process::Pid;

use super::activity::{ActivityTracker, Sample};
use super::members;
use super::rank_files::{Rank, RankFiles};
use super::stage::Staged;
use crate::files::logs::AttemptLog;
use crate::limits::{BUSY_PERCENT, DUMP_IDLE_MS, DUMP_INTERVAL_MS, PIPE_POLL_MS};
use crate::table::TaskContext;

/// The process of Weights & Biases writes its measurements even while the script hangs.
const MONITOR: &str = "wandb";

pub(super) struct HangWatch<'a> {
    context: &'a TaskContext,
    log: &'a AttemptLog,
    /// `None` if its program isn't Python.
    files: Option<&'a RankFiles>,
    stores_recordings: bool,
    tracker: ActivityTracker,
    sampled_ms: u64,
    /// The processor time of each rank at the last look, if it has asked for their stacks.
    dumping: Option<Vec<(Pid, u64)>>,
    /// Since the last work.
    stacks: Vec<RankStack>,
    /// The steps at which it has last asked the flight recorders. Once is enough for a pause.
    recorded_steps: Option<u64>,
    recorded_ranks: Vec<u32>,
}

impl<'a> HangWatch<'a> {
    pub(super) fn new(staged: &'a Staged, log: &'a AttemptLog) -> Self {
        let tracker = ActivityTracker::default();
        let sampled_ms = boottime_ms();
        Self {
            context: &staged.context,
            log,
            files: staged.rank_files.as_ref(),
            stores_recordings: !staged.stays_at_site,
            tracker,
            sampled_ms,
            dumping: None,
            stacks: Vec::new(),
            recorded_steps: None,
            recorded_ranks: Vec::new(),
        }
    }

    /// `pids` are all processes of the attempt.
    pub(super) fn look(&mut self, pids: &[Pid], is_frozen: bool) {
        let elapsed_ms = boottime_ms() - std::mem::replace(&mut self.sampled_ms, boottime_ms());
        if is_frozen {
            return;
        }
        let ranks = self.files.map(|files| files.ranks(pids)).unwrap_or_default();
        // After a longer time, the whole machine was asleep.
        self.tracker.add(elapsed_ms.min(2 * PIPE_POLL_MS), self.sample(pids, &ranks));
        if self.tracker.activity().stuck_ms == 0 {
            self.stacks.clear();
        } else if let Some(cpu_ms) = self.dumping.take() {
            self.read_stacks(&ranks, &cpu_ms);
        }
        self.dumping = self.tracker.take_dump().then(|| {
            ranks.iter().for_each(Rank::ask_for_stack);
            ranks.iter().map(|rank| (rank.pid, members::cpu_ms(&[rank.pid]))).collect()
        });
        if self.dumping.is_some() && self.stores_recordings {
            self.ask_recorders(&ranks);
        }
        *self.context.progress.activity.lock() = Some(self.activity());
    }

    fn ask_recorders(&mut self, ranks: &[Rank<'_>]) {
        let Some(files) = self.files else { return };
        let steps = ranks.iter().map(|rank| rank.steps).max().unwrap_or_default();
        if self.recorded_steps.replace(steps) != Some(steps) {
            let numbers = ranks.iter().map(|it| it.rank);
            self.recorded_ranks = numbers.filter(|it| files.recorder.ask_for_dump(*it)).collect();
            if !self.recorded_ranks.is_empty() {
                self.tracker.expect_recordings();
            }
        }
    }

    fn sample(&self, pids: &[Pid], ranks: &[Rank<'_>]) -> Sample {
        let is_rank = |pid: &Pid| ranks.is_empty() || ranks.iter().any(|rank| rank.pid == *pid);
        let counted = pids.iter().filter(|pid| !members::read(**pid, "comm").starts_with(MONITOR));
        let all = Vec::from_iter(counted.copied());
        let (of_ranks, helpers): (Vec<Pid>, Vec<Pid>) = all.iter().copied().partition(is_rank);
        // Without a stack, the use of a processor must count as work.
        let helpers = if ranks.is_empty() { &all } else { &helpers };
        Sample {
            log_bytes: self.log.total_bytes(),
            steps: ranks.iter().map(|rank| rank.steps).max().unwrap_or_default(),
            folder: *self.context.progress.folder.lock(),
            written_bytes: members::sum_of(&all, "io", "wchar:"),
            read_bytes: members::sum_of(&all, "io", "rchar:"),
            resident_bytes: members::sum_of(&all, "status", "RssAnon:") << 10,
            ranks: ranks.len().max(1) as u64,
            ranks_cpu_ms: members::cpu_ms(&of_ranks),
            is_rank_runnable: members::is_any_runnable(&of_ranks),
            helpers_cpu_ms: members::cpu_ms(helpers),
            is_helper_runnable: members::is_any_runnable(helpers),
            wakeups: members::sum_of(&of_ranks, "status", "voluntary_ctxt_switches:"),
        }
    }

    fn read_stacks(&mut self, ranks: &[Rank<'_>], cpu_ms: &[(Pid, u64)]) {
        let mut equal = BTreeMap::<_, RankStack>::new();
        for rank in ranks {
            let before_ms = cpu_ms.iter().find(|(pid, _)| *pid == rank.pid).map_or(0, |it| it.1);
            let used_ms = members::cpu_ms(&[rank.pid]).saturating_sub(before_ms);
            let frames = rank.stack();
            let stack =
                RankStack { steps: rank.steps, frames: frames.clone(), ..Default::default() };
            let stack = equal.entry((rank.steps, frames)).or_insert(stack);
            stack.ranks.push(rank.rank);
            stack.is_busy |= 100 * used_ms > BUSY_PERCENT * PIPE_POLL_MS;
        }
        let stacks = Vec::from_iter(equal.into_values().take(RANK_STACKS_MAX));
        let places = |all: &[RankStack]| {
            Vec::from_iter(all.iter().map(|it| (it.ranks.clone(), it.frames.clone())))
        };
        if self.stacks.is_empty() || places(&self.stacks) == places(&stacks) {
            self.stacks = stacks;
        } else {
            self.stacks.clear();
            self.tracker.note_work();
        }
    }

    fn activity(&self) -> Activity {
        let mut activity = self.tracker.activity().clone();
        activity.task_id.clone_from(&self.context.task_id);
        activity.epoch = self.context.epoch;
        if activity.idle_ms >= DUMP_IDLE_MS || activity.stuck_ms + DUMP_INTERVAL_MS >= HANG_STUCK_MS
        {
            activity.stacks = self.stacks.clone().into();
            activity.recorded_ranks.clone_from(&self.recorded_ranks);
        }
        activity
    }
}

impl Drop for HangWatch<'_> {
    fn drop(&mut self) {
        let Activity { task_id, epoch, .. } = self.activity();
        let ended = Activity { task_id, epoch, has_ended: true, ..Activity::default() };
        *self.context.progress.activity.lock() = Some(ended);
    }
}
