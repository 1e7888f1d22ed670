//! Checks the ticks of schedules: each tick either started exactly one task or was counted as
//! skipped.
//!
//! The expected ticks follow from simple arithmetic, because the schedules of `workload::schedule`
//! are due every minute and never change.

use raftgrid_proto::v1::Schedule;
use raftgrid_state_machine::{Rows, RowsError, views};

use crate::check::violations_or_error;

const MINUTE_MS: u64 = 60_000;
/// How far a schedule may lag at the end of a run, in milliseconds of cluster time.
const LATE_MS: u64 = 30_000;

/// Returns the violations of all schedules in `rows`.
pub fn check(rows: &dyn Rows) -> Vec<String> {
    violations_or_error(schedules(rows).and_then(|schedules| {
        let mut broken = Vec::new();
        for schedule in schedules {
            broken.extend(check_schedule(rows, &schedule)?);
        }
        Ok(broken)
    }))
}

/// Returns a description of a schedule with missed ticks, if there is one.
pub fn behind(rows: &dyn Rows) -> Result<Option<String>, RowsError> {
    let now = views::meta(rows)?.cluster_time_ms;
    let is_behind = |schedule: &Schedule| {
        now.saturating_sub(LATE_MS) / MINUTE_MS > schedule.last_tick_ms / MINUTE_MS
    };
    let found = schedules(rows)?.into_iter().find(is_behind);
    Ok(found.map(|it| {
        format!(
            "schedule {} has handled its ticks up to {}, but cluster time is {now}",
            it.schedule_id, it.last_tick_ms
        )
    }))
}

/// Returns the number of ticks that started a task.
pub fn fired(rows: &dyn Rows) -> Result<u64, RowsError> {
    Ok(schedules(rows)?.iter().map(|schedule| schedule.fired).sum())
}

fn schedules(rows: &dyn Rows) -> Result<Vec<Schedule>, RowsError> {
    match views::list_schedules(rows, None, &[], 0) {
        Ok(page) => Ok(page.schedules),
        Err(views::ListError::Rows(error)) => Err(error),
        Err(views::ListError::Token) => Ok(Vec::new()),
    }
}

fn check_schedule(rows: &dyn Rows, schedule: &Schedule) -> Result<Vec<String>, RowsError> {
    let id = &schedule.schedule_id;
    let first = schedule.created_at_ms / MINUTE_MS;
    let last = schedule.last_tick_ms / MINUTE_MS;
    let mut runs = 0;
    for minute in first + 1..=last {
        let tick_ms = minute * MINUTE_MS;
        runs += u64::from(views::task_row(rows, &format!("sched/{id}/{tick_ms}"))?.is_some());
    }
    let mut broken = Vec::new();
    if runs != schedule.fired {
        broken.push(format!("schedule {id} counts {} runs, but {runs} exist", schedule.fired));
    }
    if schedule.fired + schedule.skipped != last - first {
        let counted = (schedule.fired, schedule.skipped);
        broken.push(format!(
            "schedule {id} counts (fired, skipped) ticks as {counted:?}, but {} were due",
            last - first
        ));
    }
    Ok(broken)
}
