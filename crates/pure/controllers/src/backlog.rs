//! What a new leader loads later, in pieces: live jobs, waiting tasks, ended jobs and tasks, and
//! artifacts. There can be millions, and the leader must renew leases in that time.
//!
//! All pieces come from one snapshot. A row that changed since then is already known from its
//! change, so it is left out. Jobs are different: controllers must see all rows of a job or none.
//! So the changes of a job wait until the job is loaded.

use std::collections::{BTreeMap, BTreeSet};

use raftgrid_proto::v1::{JobRow, RetentionClass, TaskStatus};
use raftgrid_state_machine::{Change, Rows, RowsError, Table, keys};

use crate::limits::{LOADED_PER_STEP_MAX, USUAL_ROUNDS};
use crate::view::{decode, number};

/// Tables with keys that begin with (job sequence, round). A round must come before its other rows.
const ROUND_TABLES: [Table; 3] = [Table::Round, Table::Contribution, Table::Assignment];

#[derive(Debug)]
pub(crate) struct Backlog {
    /// Jobs with a lower sequence are loaded. `None`: all are.
    next_job: Option<u64>,
    /// Changes of the jobs that aren't loaded, by job and in log order.
    deferred: BTreeMap<u64, Vec<Change>>,
    /// Tables to read, each from this key on. For `TaskByStatus`, the rows of the tasks are loaded.
    ranges: Vec<(Table, Vec<u8>)>,
    /// Rows that changed since the snapshot.
    changed: BTreeSet<(Table, Vec<u8>)>,
}

impl Backlog {
    pub(crate) fn new() -> Self {
        let ended = vec![RetentionClass::RETENTION_LIVE as u8 + 1];
        let waiting = vec![TaskStatus::PENDING as u8];
        let ranges = vec![
            (Table::Artifact, Vec::new()),
            (Table::Retention, ended),
            (Table::TaskByStatus, waiting),
        ];
        Self { next_job: Some(0), deferred: BTreeMap::new(), ranges, changed: BTreeSet::new() }
    }

    /// Whether all live jobs and waiting tasks are loaded.
    pub(crate) fn can_schedule(&self) -> bool {
        self.ranges.iter().all(|(table, _)| *table != Table::TaskByStatus)
    }

    /// Notes a change. Returns true if it must wait; `next` returns it later.
    pub(crate) fn defers(&mut self, change: &Change) -> Result<bool, RowsError> {
        if matches!(change.table, Table::Task | Table::Retention | Table::Artifact) {
            self.changed.insert((change.table, change.key.clone()));
        } else if change.table == Table::Job || ROUND_TABLES.contains(&change.table) {
            let job = number(&change.key, 0)?;
            if self.next_job.is_some_and(|next| job >= next) {
                self.deferred.entry(job).or_default().push(change.clone());
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Returns the rows of some live jobs from `first` on, and then their deferred changes.
    fn next_jobs(&mut self, rows: &dyn Rows, first: u64) -> Result<Vec<Change>, RowsError> {
        let live = RetentionClass::RETENTION_LIVE;
        let mut index = Vec::new();
        // One more than a piece can have: the next piece begins with it.
        rows.scan(
            Table::Retention,
            &keys::retention(live, 0, first),
            &[live as u8 + 1],
            &mut |key, _| {
                index.push(number(key, 9));
                index.len() <= LOADED_PER_STEP_MAX
            },
        )?;
        let mut found: Vec<Change> = Vec::new();
        self.next_job = None;
        for job in index {
            if found.len() >= LOADED_PER_STEP_MAX {
                self.next_job = Some(job?);
                break;
            }
            found.extend(job_rows(rows, job?)?);
        }
        let later = self.deferred.split_off(&self.next_job.unwrap_or(u64::MAX));
        found.extend(std::mem::replace(&mut self.deferred, later).into_values().flatten());
        Ok(found)
    }

    /// Returns the next rows. `None`: all are loaded.
    pub(crate) fn next(&mut self, rows: &dyn Rows) -> Result<Option<Vec<Change>>, RowsError> {
        if let Some(first) = self.next_job {
            return self.next_jobs(rows, first).map(Some);
        }
        let Some((table, from)) = self.ranges.last_mut() else { return Ok(None) };
        let table = *table;
        let to = if table == Table::TaskByStatus {
            vec![TaskStatus::PENDING as u8 + 1]
        } else {
            Vec::new()
        };
        let mut found = Vec::new();
        rows.scan(table, from, &to, &mut |key, value| {
            found.push(Change { table, key: key.to_vec(), value: Some(value.to_vec()) });
            found.len() < LOADED_PER_STEP_MAX
        })?;
        match found.last() {
            Some(last) if found.len() == LOADED_PER_STEP_MAX => {
                *from = [&last.key[..], &[0]].concat()
            }
            Some(_) | None => {
                self.ranges.pop();
            }
        }
        if table == Table::TaskByStatus {
            found =
                found.iter().map(|change| task_row(rows, &change.key)).collect::<Result<_, _>>()?;
        }
        found.retain(|change| !self.changed.contains(&(change.table, change.key.clone())));
        Ok(Some(found))
    }
}

/// Returns the row of a job, and those of its rounds from the last committed one on. Of some
/// rounds before that, it returns only the row with their times.
fn job_rows(rows: &dyn Rows, job: u64) -> Result<Vec<Change>, RowsError> {
    let key = keys::number(job);
    let value = rows.get(Table::Job, &key)?;
    let Some(row) = decode::<JobRow>(value.as_deref())? else {
        return Err(RowsError(format!("job {job} is in the table Retention but has no row")));
    };
    let mut found = vec![Change { table: Table::Job, key, value }];
    if row.get_job().get_spec().has_train() {
        for table in ROUND_TABLES {
            let committed = if table == Table::Round { USUAL_ROUNDS as u64 } else { 1 };
            let from = keys::pair(job, row.get_job().rounds_committed.saturating_sub(committed));
            rows.scan(table, &from, &keys::number(job + 1), &mut |key, value| {
                found.push(Change { table, key: key.to_vec(), value: Some(value.to_vec()) });
                true
            })?;
        }
    }
    Ok(found)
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
