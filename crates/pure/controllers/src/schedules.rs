//! Fires cron schedules. Proposes FireSchedule.
//!
//! The next tick is computed from the last tick in the schedule's row, so a new leader continues
//! where the log ends. The state machine accepts each tick only once. At most one tick of a
//! schedule is in flight, the oldest first.

use std::collections::BTreeMap;

use raftgrid_proto::v1::{CatchUp, Command_oneof_kind, FireSchedule, ScheduleRow};

use crate::cron::Cron;
use crate::limits::{
    CATCH_UP_TICKS_MAX, RETRY_PAUSE_MS, SCHEDULES_PER_STEP_MAX, TICK_LATE_MS, TICKS_COUNTED_MAX,
};
use crate::outbox::{Outbox, Subject};
use crate::step_context::StepContext;
use crate::timers::Timers;
use crate::types::Millis;
use crate::view::View;

#[derive(Debug, Default)]
pub(crate) struct Schedules {
    /// Cluster time of the next tick.
    next: Timers<String>,
    /// Parsed cron expressions by schedule id, with the row generation that they belong to. `None`:
    /// the expression is invalid, although the API rejects such schedules.
    crons: BTreeMap<String, (u64, Option<Cron>)>,
}

/// A due tick.
#[derive(Debug, PartialEq, Eq)]
struct Due {
    tick_ms: u64,
    skip: bool,
    passed: u64,
}

impl Schedules {
    pub(crate) fn on_schedule(&mut self, view: &View, id: &str) {
        let key = id.to_owned();
        self.next.clear(&key);
        let Some(row) = view.schedules.get(id) else {
            self.crons.remove(id);
            return;
        };
        let schedule = row.get_schedule();
        if self.crons.get(id).is_none_or(|(generation, _)| *generation != row.generation) {
            let cron = Cron::parse(&schedule.cron, &schedule.time_zone, schedule.last_tick_ms).ok();
            self.crons.insert(key.clone(), (row.generation, cron));
        }
        if schedule.paused {
            return;
        }
        if let Some(tick) = self.cron(id).and_then(|cron| cron.next(schedule.last_tick_ms)) {
            self.next.set(key, tick);
        }
    }

    fn cron(&self, id: &str) -> Option<&Cron> {
        self.crons.get(id).and_then(|(_, cron)| cron.as_ref())
    }

    pub(crate) fn step(&mut self, context: &StepContext<'_>, outbox: &mut Outbox) {
        let cluster_ms = context.cluster_ms();
        let mut due = self.next.pop_due(cluster_ms);
        let later = due.split_off(due.len().min(SCHEDULES_PER_STEP_MAX));
        for id in later {
            self.next.set(id, cluster_ms + 1);
        }
        for id in due {
            // Retry until the row shows the tick.
            self.next.set(id.clone(), cluster_ms + RETRY_PAUSE_MS);
            let subject = Subject::Schedule(id.clone());
            let (Some(row), Some(cron)) = (context.view.schedules.get(&id), self.cron(&id)) else {
                continue;
            };
            if let Some(due) = due_tick(row, cron, cluster_ms).filter(|_| outbox.is_free(&subject))
            {
                outbox.put(subject, fire(row, &due));
            }
        }
    }

    pub(crate) fn next_wake(&self, context: &StepContext<'_>) -> Option<Millis> {
        self.next.next().map(|at| context.local(at))
    }
}

fn fire(row: &ScheduleRow, due: &Due) -> Command_oneof_kind {
    Command_oneof_kind::fire_schedule(FireSchedule {
        schedule_id: row.get_schedule().schedule_id.clone(),
        generation: row.generation,
        tick_ms: due.tick_ms,
        skip: due.skip,
        passed: due.passed,
        ..FireSchedule::default()
    })
}

/// Returns the tick to fire or skip now, and how many older ticks are skipped with it.
fn due_tick(row: &ScheduleRow, cron: &Cron, cluster_ms: u64) -> Option<Due> {
    let schedule = row.get_schedule();
    let mut ticks = std::collections::VecDeque::new();
    let mut at = schedule.last_tick_ms;
    let mut counted = 0_u64;
    while let Some(tick) = cron.next(at).filter(|tick| *tick <= cluster_ms) {
        if counted as usize == TICKS_COUNTED_MAX {
            // There was no leader for a very long time. Ticks older than a day are not counted one
            // by one.
            at = at.max(cluster_ms.saturating_sub(24 * 60 * 60 * 1_000));
            counted += 1;
            continue;
        }
        if counted as usize >= 2 * TICKS_COUNTED_MAX {
            break;
        }
        at = tick;
        counted += 1;
        ticks.push_back(tick);
        if ticks.len() > CATCH_UP_TICKS_MAX {
            ticks.pop_front();
        }
    }
    let oldest = *ticks.front()?;
    let newest = *ticks.back()?;
    let before = |kept: usize| counted.saturating_sub(kept as u64);
    let late = cluster_ms.saturating_sub(newest) > TICK_LATE_MS;
    Some(match schedule.catch_up {
        CatchUp::CATCH_UP_ALL => Due { tick_ms: oldest, skip: false, passed: before(ticks.len()) },
        CatchUp::CATCH_UP_LAST => Due { tick_ms: newest, skip: false, passed: before(1) },
        CatchUp::CATCH_UP_NONE => Due { tick_ms: newest, skip: late, passed: before(1) },
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const MINUTE: u64 = 60_000;

    fn due(catch_up: CatchUp, minutes: u64, late_ms: u64) -> Option<Due> {
        let mut row = ScheduleRow::default();
        row.mut_schedule().catch_up = catch_up;
        row.mut_schedule().last_tick_ms = 100 * MINUTE;
        let cron = Cron::parse("* * * * *", "", 0).expect("a valid expression");
        due_tick(&row, &cron, (100 + minutes) * MINUTE + late_ms)
    }

    #[test]
    fn missed_ticks_follow_the_catch_up_policy() {
        let tick = |minutes: u64, skip, passed| {
            Some(Due { tick_ms: (100 + minutes) * MINUTE, skip, passed })
        };
        for catch_up in [CatchUp::CATCH_UP_NONE, CatchUp::CATCH_UP_LAST, CatchUp::CATCH_UP_ALL] {
            assert_eq!(due(catch_up, 0, 59_999), None);
            assert_eq!(due(catch_up, 1, 5), tick(1, false, 0), "fired on time");
        }
        assert_eq!(
            due(CatchUp::CATCH_UP_NONE, 5, 5),
            tick(5, false, 4),
            "only the newest is on time"
        );
        assert_eq!(due(CatchUp::CATCH_UP_LAST, 5, 5), tick(5, false, 4));
        assert_eq!(due(CatchUp::CATCH_UP_ALL, 5, 5), tick(1, false, 0), "the oldest first");
        assert_eq!(due(CatchUp::CATCH_UP_ALL, 150, 5), tick(51, false, 50), "only the newest 100");
    }

    #[test]
    fn a_late_tick_is_skipped_without_a_catch_up_policy() {
        let late = |catch_up| {
            let mut row = ScheduleRow::default();
            row.mut_schedule().catch_up = catch_up;
            row.mut_schedule().last_tick_ms = 1;
            let cron = Cron::parse("0 * * * *", "", 0).expect("a valid expression");
            due_tick(&row, &cron, 60 * MINUTE + TICK_LATE_MS + 1).expect("a tick is due")
        };
        assert!(late(CatchUp::CATCH_UP_NONE).skip);
        assert!(!late(CatchUp::CATCH_UP_LAST).skip && !late(CatchUp::CATCH_UP_ALL).skip);
    }

    #[test]
    fn years_without_a_leader_cost_bounded_work() {
        let due = due(CatchUp::CATCH_UP_ALL, 60 * 24 * 365 * 50, 0).expect("a tick is due");
        assert!(due.passed > TICKS_COUNTED_MAX as u64, "{due:?}");
        assert_eq!(due.tick_ms, (100 + 60 * 24 * 365 * 50 - 99) * MINUTE);
    }
}
