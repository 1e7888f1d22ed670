//! Groups.

use raftgrid_proto::groups::{SHARED, group_of};
use raftgrid_proto::v1::{GroupInfo, GroupRow};

use crate::keys;
use crate::limits::{
    GROUP_BUDGET_DIVISOR, GROUP_KEY_BYTES_DEFAULT, GROUP_LEASES_DEFAULT, GROUP_OPEN_TASKS_DEFAULT,
    GROUP_RECORD_BYTES_DEFAULT, GROUP_SCHEDULES_DEFAULT, GROUP_SPEC_BYTES_DEFAULT,
    GROUPS_LISTED_MAX,
};
use crate::quota_usage::Resource;
use crate::read;
use crate::rows::{Rows, RowsError, Table};

/// The quota, limits and usage of a group. All are zero for the shared one.
pub fn get_group(rows: &dyn Rows, group: &str) -> Result<GroupInfo, RowsError> {
    let info = read::group(rows, group)?;
    if group == SHARED {
        return Ok(info);
    }
    with_limits(rows, info)
}

fn with_limits(rows: &dyn Rows, mut info: GroupInfo) -> Result<GroupInfo, RowsError> {
    for resource in Resource::ALL {
        let limit = group_limit(rows, &info, resource)?;
        *resource.amount_mut(info.mut_limits()) = limit;
    }
    Ok(info)
}

/// The quota of a group that isn't the shared one, or its default. 0: there is no limit.
pub(crate) fn group_limit(
    rows: &dyn Rows,
    info: &GroupInfo,
    resource: Resource,
) -> Result<u64, RowsError> {
    match fixed_limit(info, resource) {
        0 => artifact_bytes_default(rows),
        limit => Ok(limit),
    }
}

/// Returns 0 for the one default that depends on the replicas.
fn fixed_limit(info: &GroupInfo, resource: Resource) -> u64 {
    match (resource.amount(info.get_quota()), resource) {
        (0, Resource::OpenTasks) => GROUP_OPEN_TASKS_DEFAULT,
        (0, Resource::KeyBytes) => GROUP_KEY_BYTES_DEFAULT,
        (0, Resource::ArtifactBytes) => 0,
        (0, Resource::SpecBytes) => GROUP_SPEC_BYTES_DEFAULT,
        (0, Resource::RecordBytes) => GROUP_RECORD_BYTES_DEFAULT,
        (0, Resource::Schedules) => GROUP_SCHEDULES_DEFAULT,
        (0, Resource::Leases) => GROUP_LEASES_DEFAULT,
        (1.., _) => resource.amount(info.get_quota()),
    }
}

/// Returns 0 if no replica has a budget for artifacts.
fn artifact_bytes_default(rows: &dyn Rows) -> Result<u64, RowsError> {
    let mut budgets = Vec::new();
    for member in read::members(rows)? {
        budgets.push(read::usage(rows, &keys::usage_of_node(member.node_id))?.bytes_max);
    }
    Ok(budgets
        .into_iter()
        .filter(|budget| *budget != 0)
        .min()
        .unwrap_or(0)
        .div_ceil(GROUP_BUDGET_DIVISOR))
}

/// Returns how many more elements of arrays may become tasks of a group that isn't the shared one.
/// The last command may exceed the limits for bytes.
pub fn tasks_left(info: &GroupInfo) -> u64 {
    let left = |resource: Resource| {
        fixed_limit(info, resource).saturating_sub(resource.amount(info.get_usage()))
    };
    if left(Resource::SpecBytes) == 0 || left(Resource::RecordBytes) == 0 {
        return 0;
    }
    left(Resource::OpenTasks)
}

/// The groups that have a quota or use something, by name. With `only`, no other group.
pub fn list_groups(rows: &dyn Rows, only: Option<&str>) -> Result<Vec<GroupInfo>, RowsError> {
    let from = only.unwrap_or_default().as_bytes();
    let to = if only.is_some() { [from, &[0]].concat() } else { Vec::new() };
    let mut groups = Vec::new();
    read::each(rows, Table::Group, from, &to, |mut row: GroupRow| {
        groups.push(row.take_group());
        groups.len() < GROUPS_LISTED_MAX
    })?;
    groups.into_iter().map(|info| with_limits(rows, info)).collect()
}

/// Whether `principal` is in `group`. `None` stands for all groups.
pub fn is_in_group(principal: &str, group: Option<&str>) -> bool {
    group.is_none_or(|group| group == group_of(principal))
}
