//! What a new leader loads later, in pieces: waiting tasks, ended jobs and tasks, and artifacts.
//! There can be millions, and the leader must renew leases meanwhile.
//!
//! All pieces come from one snapshot. A row that changed since then is already known from its
//! change, so it is left out.

use std::collections::BTreeSet;

use raftgrid_manifest::{Change, Rows, RowsError, Table};
use raftgrid_proto::v1::{HistoryGroup, TaskStatus};

use crate::limits::LOADED_PER_STEP_MAX;
use crate::view::number;

#[derive(Debug)]
pub(crate) struct Backlog {
    /// Tables to read, each from this key on. For `TaskByStatus`, the rows of the tasks are loaded.
    ranges: Vec<(Table, Vec<u8>)>,
    /// Rows that changed since the snapshot.
    changed: BTreeSet<(Table, Vec<u8>)>,
}

impl Backlog {
    pub(crate) fn new() -> Self {
        let ended = vec![HistoryGroup::HISTORY_LIVE as u8 + 1];
        let waiting = vec![TaskStatus::PENDING as u8];
        let ranges = vec![(Table::Artifact, Vec::new()), (Table::History, ended), (Table::TaskByStatus, waiting)];
        Self { ranges, changed: BTreeSet::new() }
    }

    pub(crate) fn on_change(&mut self, change: &Change) {
        if matches!(change.table, Table::Task | Table::History | Table::Artifact) {
            self.changed.insert((change.table, change.key.clone()));
        }
    }

    /// Returns the next rows. `None`: all are loaded.
    pub(crate) fn next(&mut self, rows: &dyn Rows) -> Result<Option<Vec<Change>>, RowsError> {
        let Some((table, from)) = self.ranges.last_mut() else { return Ok(None) };
        let table = *table;
        let to = if table == Table::TaskByStatus { vec![TaskStatus::PENDING as u8 + 1] } else { Vec::new() };
        let mut found = Vec::new();
        rows.scan(table, from, &to, &mut |key, value| {
            found.push(Change { table, key: key.to_vec(), value: Some(value.to_vec()) });
            found.len() < LOADED_PER_STEP_MAX
        })?;
        match found.last() {
            Some(last) if found.len() == LOADED_PER_STEP_MAX => *from = [&last.key[..], &[0]].concat(),
            Some(_) | None => {
                self.ranges.pop();
            }
        }
        if table == Table::TaskByStatus {
            found = found.iter().map(|change| task_row(rows, &change.key)).collect::<Result<_, _>>()?;
        }
        found.retain(|change| !self.changed.contains(&(change.table, change.key.clone())));
        Ok(Some(found))
    }
}

/// Returns the row of a task by its key in `TaskByStatus`.
fn task_row(rows: &dyn Rows, index: &[u8]) -> Result<Change, RowsError> {
    let task = number(index, 1)?;
    let key = task.to_be_bytes().to_vec();
    match rows.get(Table::Task, &key)? {
        Some(value) => Ok(Change { table: Table::Task, key, value: Some(value) }),
        None => Err(RowsError(format!("task {task} is in the status index but has no row"))),
    }
}
