//! Groups.

use raftgrid_proto::groups::group_of;
use raftgrid_proto::v1::{GroupInfo, GroupRow};

use crate::limits::GROUPS_LISTED_MAX;
use crate::read;
use crate::rows::{Rows, RowsError, Table};

/// The quota and usage of a group. Both are zero for an unknown group and for the shared one.
pub fn get_group(rows: &dyn Rows, group: &str) -> Result<GroupInfo, RowsError> {
    read::group(rows, group)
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
    Ok(groups)
}

/// Whether `principal` is in `group`. `None` stands for all groups.
pub fn is_in_group(principal: &str, group: Option<&str>) -> bool {
    group.is_none_or(|group| group == group_of(principal))
}
