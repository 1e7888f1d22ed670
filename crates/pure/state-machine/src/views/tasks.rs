//! Tasks.

use raftgrid_proto::v1::{Task, TaskRow, TaskStatus};

use crate::keys;
use crate::limits::SCANNED_PER_WANTED;
use crate::read;
use crate::rows::{Rows, RowsError, Table};
use crate::views::{Cursor, EncodedTask, ListError, Order, PageSize, is_in_group, page_rows};

/// Which tasks a list includes, and in which order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TaskFilter {
    /// Only this status.
    pub status: Option<TaskStatus>,
    /// Only tasks of this job.
    pub job_id: Option<String>,
    /// Only tasks of this queue.
    pub queue: Option<String>,
    /// Only tasks of this group.
    pub group: Option<String>,
    pub order: Order,
}

impl TaskFilter {
    fn includes(&self, status: TaskStatus, queue: &str, principal: &str) -> bool {
        is_in_group(principal, self.group.as_deref())
            && self.queue.as_ref().is_none_or(|wanted| wanted == queue)
            && self.status.is_none_or(|wanted| wanted == status)
    }
}

/// A page of tasks.
#[derive(Clone, Debug, PartialEq)]
pub struct TaskPage<T = Task> {
    /// The tasks.
    pub tasks: Vec<T>,
    /// Token of the next page. Empty: this is the last page.
    pub next_page_token: Vec<u8>,
}

/// The task, or `None` if it doesn't exist.
pub fn get_task(rows: &dyn Rows, task_id: &str) -> Result<Option<Task>, RowsError> {
    Ok(read::task_by_id(rows, task_id)?.map(|mut row| row.take_task()))
}

/// The encoded task and its sequence, or `None` if it doesn't exist.
pub fn encoded_task(
    rows: &dyn Rows,
    task_id: &str,
) -> Result<Option<(u64, EncodedTask)>, RowsError> {
    let Some(number) = read::task_sequence(rows, task_id)? else { return Ok(None) };
    let row = rows.get(Table::Task, &keys::number(number))?.ok_or_else(|| only_in_index(number))?;
    Ok(Some((number, EncodedTask::from_row(&row)?)))
}

/// The row of the task, or `None` if it doesn't exist.
pub fn task_row(rows: &dyn Rows, task_id: &str) -> Result<Option<TaskRow>, RowsError> {
    read::task_by_id(rows, task_id)
}

/// Visits the rows of all tasks with this status, oldest first, until `visit` returns false.
pub fn task_rows(
    rows: &dyn Rows,
    status: TaskStatus,
    mut visit: impl FnMut(TaskRow) -> bool,
) -> Result<(), RowsError> {
    let mut cursor = Cursor { order: Order::OldestFirst, after: None };
    loop {
        let numbers =
            sequences(rows, Table::TaskByStatus, &keys::task_status(status), cursor, 1_000)?;
        let Some(last) = numbers.last() else { return Ok(()) };
        cursor.after = Some(*last);
        for number in numbers {
            let row = read::task(rows, number)?.ok_or_else(|| only_in_index(number))?;
            if !visit(row) {
                return Ok(());
            }
        }
    }
}

/// Counts the tasks with this status. This reads a key for each of them.
pub fn count_tasks(rows: &dyn Rows, status: TaskStatus) -> Result<u64, RowsError> {
    let prefix = keys::task_status(status);
    let mut count = 0;
    rows.scan(Table::TaskByStatus, &prefix, &keys::after_prefix(&prefix), &mut |_, _| {
        count += 1;
        true
    })?;
    Ok(count)
}

fn only_in_index(number: u64) -> RowsError {
    RowsError(format!("task {number} is in an index only"))
}

/// The rows of the tasks with an open lease on this node.
pub fn tasks_of_node(rows: &dyn Rows, node_id: &str) -> Result<Vec<TaskRow>, RowsError> {
    read::tasks_of_node(rows, node_id)
}

/// The rows of a job's tasks, oldest first.
pub fn tasks_of_job(rows: &dyn Rows, job_sequence: u64) -> Result<Vec<TaskRow>, RowsError> {
    read::tasks_of_job(rows, job_sequence)
}

/// A page of at most `limit` tasks. 0 means the maximum. The cost depends only on the size of the
/// page. With several filters, it also depends on the number of tasks of the job or queue. With
/// a group, it also depends on the tasks of other groups.
pub fn list_tasks(
    rows: &dyn Rows,
    filter: &TaskFilter,
    token: &[u8],
    limit: usize,
) -> Result<TaskPage, ListError> {
    page(rows, filter, token, limit, |row| {
        let task = read::decode::<TaskRow>(Table::Task, row)?.take_task();
        let wanted = filter.includes(task.status, &task.queue, &task.principal);
        Ok(wanted.then_some(task))
    })
}

/// Like `list_tasks`, with encoded tasks.
pub fn list_encoded_tasks(
    rows: &dyn Rows,
    filter: &TaskFilter,
    token: &[u8],
    limit: usize,
) -> Result<TaskPage<EncodedTask>, ListError> {
    page(rows, filter, token, limit, |row| {
        let task = EncodedTask::from_row(row)?;
        let wanted = filter.includes(task.status, &task.queue, &task.principal);
        Ok(wanted.then_some(task))
    })
}

/// Reads a page. `take` decodes a row, or returns `None` if the filter excludes it.
fn page<T>(
    rows: &dyn Rows,
    filter: &TaskFilter,
    token: &[u8],
    limit: usize,
    take: impl Fn(&[u8]) -> Result<Option<T>, RowsError>,
) -> Result<TaskPage<T>, ListError> {
    let mut cursor = Cursor::new(token, filter.order)?;
    let limit = page_rows(limit);
    let mut tasks = Vec::new();
    let mut next_page_token = Vec::new();
    let mut size = PageSize::default();
    let (table, prefix) = match (&filter.job_id, &filter.queue, filter.status) {
        (Some(job_id), ..) => match read::job_by_id(rows, job_id)? {
            Some(job) => (Table::TaskByJob, keys::number(job.sequence)),
            None => return Ok(TaskPage { tasks, next_page_token }),
        },
        (None, Some(queue), _) => (Table::TaskByQueue, keys::queue_tasks(queue)),
        (None, None, Some(status)) => (Table::TaskByStatus, keys::task_status(status)),
        (None, None, None) => (Table::Task, Vec::new()),
    };
    loop {
        let numbers = sequences(rows, table, &prefix, cursor, limit + 1)?;
        let more = numbers.len() > limit;
        each_of(rows, &numbers, |number, row| {
            if !size.fits(row.len(), limit) {
                next_page_token = cursor.token();
                return Ok(false);
            }
            cursor.after = Some(number);
            if let Some(task) = take(row)? {
                size.add(row.len(), limit);
                tasks.push(task);
            }
            Ok(true)
        })?;
        if !more || !next_page_token.is_empty() {
            return Ok(TaskPage { tasks, next_page_token });
        }
    }
}

/// Visits the encoded rows of these tasks until `visit` returns false. If `numbers` ascend
/// and are close together, one scan reads all of them, which is much faster.
fn each_of(
    rows: &dyn Rows,
    numbers: &[u64],
    mut visit: impl FnMut(u64, &[u8]) -> Result<bool, RowsError>,
) -> Result<(), RowsError> {
    let (Some(&first), Some(&last)) = (numbers.first(), numbers.last()) else { return Ok(()) };
    if last < first || last - first >= SCANNED_PER_WANTED * numbers.len() as u64 {
        for &number in numbers {
            let row = rows
                .get(Table::Task, &keys::number(number))?
                .ok_or_else(|| only_in_index(number))?;
            if !visit(number, &row)? {
                break;
            }
        }
        return Ok(());
    }
    let mut wanted = numbers.iter().copied().peekable();
    let mut failed = None;
    let mut ended = false;
    rows.scan(
        Table::Task,
        &keys::number(first),
        &keys::after_prefix(&keys::number(last)),
        &mut |key, row| {
            let Some(number) =
                keys::last_number(key).filter(|number| wanted.peek() == Some(number))
            else {
                return true;
            };
            wanted.next();
            match visit(number, row) {
                Ok(true) => wanted.peek().is_some(),
                Ok(false) => {
                    ended = true;
                    false
                }
                Err(error) => {
                    failed = Some(error);
                    false
                }
            }
        },
    )?;
    match (failed, wanted.next()) {
        (Some(error), _) => Err(error),
        (None, Some(number)) if !ended => Err(only_in_index(number)),
        (None, _) => Ok(()),
    }
}

/// Reads at most `most` task sequences after the cursor, in an index, under `prefix`.
fn sequences(
    rows: &dyn Rows,
    table: Table,
    prefix: &[u8],
    cursor: Cursor,
    most: usize,
) -> Result<Vec<u64>, RowsError> {
    let mut numbers = Vec::new();
    cursor.scan(rows, table, prefix, &mut |key, _| {
        numbers.extend(keys::last_number(key));
        numbers.len() < most
    })?;
    Ok(numbers)
}
