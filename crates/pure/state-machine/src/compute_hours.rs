//! Adds up the time that the tasks of each group have had on nodes, by day in UTC.
//!
//! An attempt is recorded when it ends, in each day that it touched. The rows outlive its task.

use raftgrid_proto::groups::group_of;
use raftgrid_proto::limits::USAGE_DAYS_MAX;
use raftgrid_proto::v1::{GroupUsage, Task};

use crate::limits::ACCOUNTS_DELETED_MAX;
use crate::machine::Machine;
use crate::rows::{Rows as _, RowsError, Table};
use crate::{keys, read};

pub(crate) const DAY_MS: u64 = 86_400_000;

/// The time that one attempt has had on its node.
pub(crate) struct Stay<'a> {
    pub(crate) task: &'a Task,
    pub(crate) from_ms: u64,
    pub(crate) to_ms: u64,
    /// Measured processor time.
    pub(crate) cpu_ms: u64,
}

impl Stay<'_> {
    /// Returns the usage within `from_ms..to_ms`. The measured time counts as evenly spread.
    pub(crate) fn within(&self, from_ms: u64, to_ms: u64) -> GroupUsage {
        let task_ms = self.to_ms.min(to_ms).saturating_sub(self.from_ms.max(from_ms));
        let scaled = |factor: u64, divisor: u64| {
            u64::try_from(u128::from(task_ms) * u128::from(factor) / u128::from(divisor.max(1)))
                .unwrap_or(u64::MAX)
        };
        let resources = self.task.get_spec().get_resources();
        GroupUsage {
            group: group_of(&self.task.principal).to_owned(),
            task_ms,
            cpu_reserved_ms: scaled(resources.cpu_milli, 1_000),
            cpu_used_ms: scaled(self.cpu_ms, self.to_ms.saturating_sub(self.from_ms)),
            gpu_ms: scaled(resources.gpus.into(), 1),
            ..GroupUsage::default()
        }
    }
}

pub(crate) fn add(sum: &mut GroupUsage, part: &GroupUsage) {
    sum.group.clone_from(&part.group);
    sum.task_ms = sum.task_ms.saturating_add(part.task_ms);
    sum.cpu_reserved_ms = sum.cpu_reserved_ms.saturating_add(part.cpu_reserved_ms);
    sum.cpu_used_ms = sum.cpu_used_ms.saturating_add(part.cpu_used_ms);
    sum.gpu_ms = sum.gpu_ms.saturating_add(part.gpu_ms);
}

/// Returns the first of the `days` days that end with that of `now_ms`.
pub(crate) fn first_day(now_ms: u64, days: u32) -> u64 {
    (now_ms / DAY_MS + 1).saturating_sub(days.into())
}

/// Records an attempt that has just ended.
pub(crate) fn record(machine: &mut Machine<'_>, stay: &Stay<'_>) -> Result<(), RowsError> {
    let oldest = first_day(stay.to_ms, USAGE_DAYS_MAX);
    for day in (stay.from_ms / DAY_MS).max(oldest)..=stay.to_ms / DAY_MS {
        let part = stay.within(day * DAY_MS, (day * DAY_MS).saturating_add(DAY_MS));
        let key = [&keys::number(day), part.group.as_bytes()].concat();
        let known = machine.rows.get(Table::Accounting, &key)?;
        if known.is_none() {
            delete_before(machine, oldest)?;
        }
        let mut sum =
            known.map(|row| read::decode(Table::Accounting, &row)).transpose()?.unwrap_or_default();
        add(&mut sum, &part);
        machine.put(Table::Accounting, key, &sum);
    }
    Ok(())
}

fn delete_before(machine: &mut Machine<'_>, day: u64) -> Result<(), RowsError> {
    let mut expired = Vec::new();
    machine.rows.scan(Table::Accounting, &[], &keys::number(day), &mut |key, _| {
        expired.push(key.to_vec());
        expired.len() < ACCOUNTS_DELETED_MAX
    })?;
    expired.into_iter().for_each(|key| machine.delete(Table::Accounting, key));
    Ok(())
}
