//! The time that the tasks of each group have had on nodes.

use std::collections::BTreeMap;

use raftgrid_proto::v1::{GetUsageResponse, GroupUsage, TaskRow};

use super::{is_in_group, node_rows};
use crate::compute_hours::{DAY_MS, Stay, add, first_day};
use crate::rows::{Rows, RowsError, Table};
use crate::{keys, read};

/// The usage in the last `days` days, with today. With `only`, that of no other group. This reads
/// the rows of all tasks that have a node.
pub fn group_usage(
    rows: &dyn Rows,
    only: Option<&str>,
    days: u32,
) -> Result<GetUsageResponse, RowsError> {
    let now_ms = read::meta(rows)?.cluster_time_ms;
    let first = first_day(now_ms, days);
    let mut sums: BTreeMap<String, GroupUsage> = BTreeMap::new();
    let mut count = |part: GroupUsage| add(sums.entry(part.group.clone()).or_default(), &part);
    read::each(rows, Table::Accounting, &keys::number(first), &[], |part: GroupUsage| {
        if only.is_none_or(|only| only == part.group) {
            count(part);
        }
        true
    })?;
    for node in node_rows(rows)?.iter().filter(|node| node.open_tasks > 0).map(|row| row.get_node())
    {
        let is_seen = |row: &&TaskRow| is_in_group(&row.get_task().principal, only);
        for row in read::tasks_of_node(rows, &node.node_id)?.iter().filter(is_seen) {
            let task = row.get_task();
            let measured = node
                .measurements
                .iter()
                .find(|it| it.epoch == row.open_epoch && it.task_id == task.task_id);
            let from_ms = row.attempts.last().map_or(now_ms, |record| record.assigned_ms);
            let stay =
                Stay { task, from_ms, to_ms: now_ms, cpu_ms: measured.map_or(0, |it| it.cpu_ms) };
            count(stay.within(first * DAY_MS, now_ms));
        }
    }
    Ok(GetUsageResponse {
        groups: sums.into_values().collect(),
        since_ms: first * DAY_MS,
        ..Default::default()
    })
}
