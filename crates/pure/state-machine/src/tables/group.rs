//! Writes the rows of groups, and counts what each group uses.
//!
//! The shared group is not counted. So a cluster without groups reads and writes no such row.

use raftgrid_proto::groups::SHARED;
use raftgrid_proto::v1::{GroupInfo, GroupResources, GroupRow};

use crate::overlay::Layer;
use crate::quota_usage::{Counted, Resource};
use crate::read;
use crate::rows::{RowsError, Table};
use crate::text_limits::encode;

pub(crate) struct GroupTable;

impl GroupTable {
    pub(crate) fn is_counted(group: &str) -> bool {
        !group.is_empty() && group != SHARED
    }

    /// A row without a quota and without usage is deleted.
    pub(crate) fn put(rows: &mut Layer<'_>, group: GroupInfo) {
        let key = group.group.clone().into_bytes();
        let is_zero =
            |resources: &GroupResources| Resource::ALL.iter().all(|it| it.amount(resources) == 0);
        let is_kept = !is_zero(group.get_quota()) || !is_zero(group.get_usage());
        let row = GroupRow { group: Some(group).into(), ..GroupRow::default() };
        rows.set(Table::Group, key, is_kept.then(|| encode(&row)));
    }

    /// Records the change of a row. `None`: it didn't exist before, or doesn't exist now.
    pub(crate) fn count<R: Counted>(
        rows: &mut Layer<'_>,
        old: Option<&R>,
        new: Option<&R>,
    ) -> Result<(), RowsError> {
        if let Some((old, new)) = old.zip(new).filter(|(old, new)| old.group() != new.group()) {
            Self::count(rows, Some(old), None)?;
            return Self::count(rows, None, Some(new));
        }
        let Some(group) = new.or(old).map(R::group).filter(|group| Self::is_counted(group)) else {
            return Ok(());
        };
        let [before, after] = [old, new].map(|row| row.map(R::usage).unwrap_or_default());
        if before == after {
            return Ok(());
        }
        let mut info = read::group(&*rows, group)?;
        for resource in Resource::ALL {
            let used = resource.amount_mut(info.mut_usage());
            *used = used
                .saturating_sub(resource.amount(&before))
                .saturating_add(resource.amount(&after));
        }
        Self::put(rows, info);
        Ok(())
    }
}
