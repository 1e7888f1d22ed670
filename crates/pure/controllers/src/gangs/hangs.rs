//! Finds gangs whose ranks are alive and make no progress. Proposes ReportHang.
//!
//! A gang hangs only if all its members do, because one rank may work while the others wait.
//!
//! * It is *idle* if no rank uses a processor or a disk. That shows within a minute.
//! * It is *stuck* if its ranks only spin, as they do while they wait in NCCL. That looks like
//!   work, so it takes at least ten minutes.
//!
//! A gang restarts only if it has had a rhythm of steps, and has a checkpoint. A program may also
//! sleep on purpose. So each restart raises the limits, and a wrong one doesn't repeat.

use std::collections::{BTreeMap, BTreeSet};

use raftgrid_proto::limits::{HANG_IDLE_MS, HANG_STUCK_MS};
use raftgrid_proto::v1::{Activity, Command_oneof_kind, Hang, ReportHang, TaskRow};
use raftgrid_state_machine::QUICK_RESTARTS;
use raftgrid_state_machine::limits::RETRY_WINDOW_MS;

use super::stacks::{Stacks, is_waiting, recordings};
use super::{is_stopping, open_members};
use crate::limits::{
    ACTIVITY_VALID_MS, HANG_CHECK_MS, HANG_IDLE_FACTOR, HANG_PAUSE_FACTOR, HANG_RESTART_FACTOR,
    HANG_RESTART_MS,
};
use crate::outbox::{Outbox, Subject};
use crate::step_context::StepContext;
use crate::types::{Heartbeat, Millis};

#[derive(Debug, Default)]
pub(super) struct Hangs {
    /// By task, with the time of their arrival.
    activities: BTreeMap<u64, (Activity, Millis)>,
    next_check: Millis,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Verdict {
    Working,
    Report,
    Restart,
}

impl Hangs {
    pub(super) fn hear(&mut self, context: &StepContext<'_>, heartbeat: &Heartbeat) {
        for activity in &heartbeat.activities {
            let Some((task, row)) = context.view.task_by_id(&activity.task_id) else { continue };
            let is_own = row.get_task().assigned_node_id == heartbeat.node_id;
            if is_own && row.gang.is_some() && row.open_epoch == activity.epoch {
                self.activities.insert(task, (activity.clone(), context.now));
            }
        }
    }

    /// Returns the time of the next check.
    pub(super) fn step(
        &mut self,
        context: &StepContext<'_>,
        outbox: &mut Outbox,
    ) -> Option<Millis> {
        let view = context.view;
        if context.now >= self.next_check && !self.activities.is_empty() {
            self.next_check = context.now + HANG_CHECK_MS;
            self.activities.retain(|task, (activity, at)| {
                let is_open = |row: &TaskRow| row.open_epoch == activity.epoch;
                context.now < *at + ACTIVITY_VALID_MS && view.tasks.get(task).is_some_and(is_open)
            });
            let rows = self.activities.keys().filter_map(|task| view.tasks.get(task));
            for job in BTreeSet::from_iter(rows.map(|row| row.job_sequence)) {
                self.check(context, outbox, job);
            }
        }
        (!self.activities.is_empty()).then_some(self.next_check)
    }

    fn check(&self, context: &StepContext<'_>, outbox: &mut Outbox, job: u64) -> Option<()> {
        let hang = context.view.jobs.get(&job)?.row.get_job().get_hang();
        let mut members = open_members(context.view, job);
        let is_stopping = members.iter().any(|it| is_stopping(it));
        let has_ended = |it: &(Activity, Millis)| it.0.has_ended;
        members.retain(|row| !self.activities.get(&row.sequence).is_some_and(has_ended));
        let activity = |row: &&TaskRow| Some(&self.activities.get(&row.sequence)?.0);
        let activities = members.iter().map(activity).collect::<Option<Vec<_>>>()?;
        if context.view.cluster_version < QUICK_RESTARTS || is_stopping {
            return None;
        }
        let generation = members.first()?.get_task().get_gang_place().generation;
        let is_reported = hang.generation == generation && !hang.summary.is_empty();
        let spec = members[0].get_task().get_spec();
        let verdict = match judge(&activities, recent_restarts(hang, context.cluster_ms())) {
            // A guess must not end a job.
            Verdict::Restart if spec.retries_given && spec.max_retries == 0 => Verdict::Report,
            verdict => verdict,
        };
        let mut report = ReportHang { restarts: verdict == Verdict::Restart, ..Default::default() };
        let mut member = members[0];
        match (verdict, is_reported) {
            (Verdict::Working, false) | (Verdict::Report, true) => return None,
            (Verdict::Working, true) => {}
            (Verdict::Report | Verdict::Restart, _) => {
                let stacks = Stacks::new(&members, &activities);
                report.summary =
                    format!("no progress for {}{}", pause(&activities), stacks.blame());
                report.stacks = recordings(&members, &activities) + &stacks.text();
                member = stacks.member_behind().unwrap_or(member);
            }
        }
        report.task_id.clone_from(&member.get_task().task_id);
        report.epoch = member.open_epoch;
        let subject = Subject::Task(member.sequence);
        outbox
            .is_free(&subject)
            .then(|| outbox.put(subject, Command_oneof_kind::report_hang(report)))
    }
}

fn recent_restarts(hang: &Hang, cluster_ms: u64) -> u32 {
    let is_recent = cluster_ms.saturating_sub(hang.restarted_at_ms) < RETRY_WINDOW_MS;
    if is_recent { hang.restarts } else { 0 }
}

/// Returns the lowest value of these members.
fn least<'a>(members: impl IntoIterator<Item = &'a &'a Activity>, of: fn(&Activity) -> u64) -> u64 {
    members.into_iter().map(|it| of(it)).min().unwrap_or_default()
}

fn pause(members: &[&Activity]) -> String {
    match least(members, |it| it.stuck_ms) / 1_000 {
        seconds @ ..120 => format!("{seconds} s"),
        seconds => format!("{} minutes", seconds / 60),
    }
}

fn judge(members: &[&Activity], restarts: u32) -> Verdict {
    let idle_ms = least(members, |it| it.idle_ms);
    let stuck_ms = least(members, |it| it.stuck_ms);
    // A pause of the gang is at most as long as that of each member.
    let regular = || members.iter().filter(|it| it.has_rhythm);
    let idle_ms_max = least(regular(), |it| it.longest_idle_ms).saturating_mul(HANG_IDLE_FACTOR);
    let pause_ms = least(regular(), |it| it.longest_pause_ms);
    let stuck_ms_max = pause_ms.saturating_mul(HANG_PAUSE_FACTOR).max(HANG_STUCK_MS);
    let doublings = 2_u64.saturating_pow(restarts);
    let idle_factor =
        if restarts == 0 { 1 } else { doublings.saturating_mul(HANG_RESTART_FACTOR / 2) };
    // If ranks sleep while they wait, as in Gloo, a busy one doesn't wait. It works.
    let mut stacks = members.iter().flat_map(|it| it.get_stacks());
    let waits_asleep = stacks.any(|it| !it.is_busy && is_waiting(&it.frames));
    let is_over = idle_ms >= idle_ms_max.max(HANG_RESTART_MS.saturating_mul(idle_factor))
        || (stuck_ms >= stuck_ms_max.saturating_mul(doublings) && !waits_asleep);
    if is_over && regular().next().is_some() && members.iter().any(|it| it.has_checkpoint) {
        Verdict::Restart
    } else if idle_ms >= idle_ms_max.max(HANG_IDLE_MS) || stuck_ms >= stuck_ms_max {
        Verdict::Report
    } else {
        Verdict::Working
    }
}

#[cfg(test)]
mod tests {
    use super::Verdict::{Report, Restart, Working};
    use super::*;

    const MINUTE: u64 = 60_000;

    fn training(idle_ms: u64, stuck_ms: u64) -> Activity {
        Activity { idle_ms, stuck_ms, has_rhythm: true, has_checkpoint: true, ..Default::default() }
    }

    #[test]
    fn an_idle_gang_is_reported_and_then_restarts() {
        let verdict = |ms| judge(&[&training(ms, ms), &training(ms + 500, ms + 500)], 0);
        assert_eq!(
            [29_000, 30_000, 59_000, MINUTE].map(verdict),
            [Working, Report, Report, Restart]
        );
    }

    #[test]
    fn ranks_that_wait_for_a_working_one_do_not_hang() {
        assert_eq!(judge(&[&training(0, 0), &training(90 * MINUTE, 90 * MINUTE)], 0), Working);
    }

    #[test]
    fn ranks_that_spin_get_ten_minutes_or_ten_times_their_longest_pause() {
        let verdict = |(minutes, longest_pause_ms)| {
            let spins = Activity { longest_pause_ms, ..training(0, minutes * MINUTE) };
            let sleeps = Activity { idle_ms: spins.stuck_ms, ..spins.clone() };
            judge(&[&spins, &sleeps], 0)
        };
        let cases = [(9, 0), (10, 0), (29, 3 * MINUTE), (30, 3 * MINUTE)];
        assert_eq!(cases.map(verdict), [Working, Restart, Working, Restart]);
    }

    #[test]
    fn a_busy_rank_on_one_line_is_only_reported_if_the_others_sleep_in_a_collective() {
        let mut waits = training(15 * MINUTE, 15 * MINUTE);
        let frames = "torch/distributed/c10d.py".to_owned();
        waits.stacks.push(raftgrid_proto::v1::RankStack { frames, ..Default::default() });
        assert_eq!(judge(&[&training(0, 15 * MINUTE), &waits], 0), Report);
    }

    #[test]
    fn a_gang_without_a_rhythm_or_a_checkpoint_is_only_reported() {
        let hung = training(900 * MINUTE, 900 * MINUTE);
        assert_eq!(judge(&[&Activity { has_rhythm: false, ..hung.clone() }], 0), Report);
        assert_eq!(judge(&[&Activity { has_checkpoint: false, ..hung }], 0), Report);
    }

    #[test]
    fn a_script_that_sleeps_for_five_minutes_restarts_once() {
        let sleeps = training(5 * MINUTE, 5 * MINUTE);
        assert_eq!([0, 1].map(|restarts| judge(&[&sleeps], restarts)), [Restart, Report]);
        assert_eq!(judge(&[&Activity { longest_idle_ms: 5 * MINUTE, ..sleeps }], 0), Working);
        let hangs = training(10 * MINUTE, 10 * MINUTE);
        assert_eq!(
            [1, 2, 99].map(|restarts| judge(&[&hangs], restarts)),
            [Restart, Report, Report]
        );
    }
}
