//! Writes the rows of groups, and counts what each group uses.
//!
//! The shared group is not counted. So a cluster without groups reads and writes no such row.

use raftgrid_proto::groups::{group_of_key, SHARED};
use raftgrid_proto::v1::{GroupInfo, GroupResources, GroupRow, KvRow};

use crate::overlay::Layer;
use crate::read;
use crate::rows::{RowsError, Table};
use crate::text::encode;

/// A field of `GroupResources`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Resource {
    OpenTasks,
    KeyBytes,
    ArtifactBytes,
}

impl Resource {
    pub(crate) const ALL: [Self; 3] = [Self::OpenTasks, Self::KeyBytes, Self::ArtifactBytes];

    pub(crate) fn amount(self, resources: &GroupResources) -> u64 {
        match self {
            Self::OpenTasks => resources.open_tasks,
            Self::KeyBytes => resources.key_bytes,
            Self::ArtifactBytes => resources.artifact_bytes,
        }
    }

    fn set(self, resources: &mut GroupResources, amount: u64) {
        match self {
            Self::OpenTasks => resources.open_tasks = amount,
            Self::KeyBytes => resources.key_bytes = amount,
            Self::ArtifactBytes => resources.artifact_bytes = amount,
        }
    }
}

/// Returns the group of a key, or "" if no group owns it.
pub(crate) fn key_group(key: &[u8]) -> &str {
    group_of_key(key).unwrap_or_default()
}

/// The bytes that the current version of a key counts towards the quota of its group.
pub(crate) fn key_bytes(row: &KvRow) -> u64 {
    (row.key.len() + row.value.len()) as u64 + row.value_bytes
}

pub(crate) struct GroupTable;

impl GroupTable {
    pub(crate) fn is_counted(group: &str) -> bool {
        !group.is_empty() && group != SHARED
    }

    /// A row without a quota and without usage is deleted.
    pub(crate) fn put(rows: &mut Layer<'_>, group: GroupInfo) {
        let key = group.group.clone().into_bytes();
        let is_zero = |resources: &GroupResources| Resource::ALL.iter().all(|it| it.amount(resources) == 0);
        let is_kept = !is_zero(group.get_quota()) || !is_zero(group.get_usage());
        let row = GroupRow { group: Some(group).into(), ..GroupRow::default() };
        rows.set(Table::Group, key, is_kept.then(|| encode(&row)));
    }

    /// Records that one task, key or artifact used `before` and now uses `after`.
    pub(crate) fn count(
        rows: &mut Layer<'_>,
        group: &str,
        resource: Resource,
        before: u64,
        after: u64,
    ) -> Result<(), RowsError> {
        if before == after || !Self::is_counted(group) {
            return Ok(());
        }
        let mut info = read::group(&*rows, group)?;
        let used = resource.amount(info.get_usage()).saturating_sub(before).saturating_add(after);
        resource.set(info.mut_usage(), used);
        Self::put(rows, info);
        Ok(())
    }
}
