//! Schedules.

use protobuf::Message;
use raftgrid_proto::v1::{Schedule, ScheduleRow};

use crate::limits::SCHEDULE_ID_BYTES_MAX;
use crate::read;
use crate::rows::{Rows, RowsError, Table};
use crate::views::{ListError, PageSize, is_in_group, page_rows};

/// A page of schedules, by id.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct SchedulePage {
    /// The schedules.
    pub schedules: Vec<Schedule>,
    /// Token of the next page. Empty: this is the last page.
    pub next_page_token: Vec<u8>,
}

/// The row of the schedule, or `None` if it doesn't exist.
pub fn schedule_row(rows: &dyn Rows, schedule_id: &str) -> Result<Option<ScheduleRow>, RowsError> {
    read::schedule(rows, schedule_id)
}

/// A page of at most `limit` schedules. 0 means the maximum.
pub fn list_schedules(
    rows: &dyn Rows,
    group: Option<&str>,
    token: &[u8],
    limit: usize,
) -> Result<SchedulePage, ListError> {
    if token.len() > SCHEDULE_ID_BYTES_MAX {
        return Err(ListError::Token);
    }
    let limit = page_rows(limit);
    let mut page = SchedulePage::default();
    let mut size = PageSize::default();
    read::each(rows, Table::Schedule, token, &[], |mut row: ScheduleRow| {
        let schedule = row.take_schedule();
        // The token is the last id of the page before.
        if schedule.schedule_id.as_bytes() == token || !is_in_group(&schedule.principal, group) {
            return true;
        }
        if !size.add(schedule.compute_size() as usize, limit) {
            let last = page.schedules.last().map(|last| last.schedule_id.clone());
            page.next_page_token = last.unwrap_or_default().into_bytes();
            return false;
        }
        page.schedules.push(schedule);
        true
    })?;
    Ok(page)
}
