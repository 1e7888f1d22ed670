//! Writes task rows, their indexes, and the counters of their node, queue, group and job. No other
//! module writes them.
//!
//! Asserts that a task has at most one open lease (invariant 1), that an ended task never changes
//! (3), and that the lease epochs of a task rise (4).

use raftgrid_proto::v1::{RetentionClass, TaskRow, TaskStatus};

use super::results;
use crate::error::Fault;
use crate::gpus;
use crate::keys;
use crate::machine::Machine;
use crate::read;
use crate::rows::{RowsError, Table};
use crate::tables::{GroupTable, JobTable, NodeTable, QueueTable, is_over};

/// The node with the open lease.
fn lease_holder(row: &TaskRow) -> Option<&str> {
    (row.open_epoch != 0).then(|| row.get_task().get_assigned_node_id())
}

fn assert_valid_change(old: Option<&TaskRow>, new: &TaskRow) {
    let active = matches!(new.get_task().status, TaskStatus::ASSIGNED | TaskStatus::RUNNING);
    assert_eq!(
        active,
        new.open_epoch != 0,
        "a lease is open exactly while a task is ASSIGNED or RUNNING"
    );
    let Some(old) = old else { return };
    assert!(
        !is_over(old.get_task()),
        "task {} has ended and must not change",
        old.get_task().task_id
    );
    if new.open_epoch != old.open_epoch && new.open_epoch != 0 {
        assert_eq!(old.open_epoch, 0, "task {} has an open lease already", old.get_task().task_id);
        assert!(
            new.open_epoch > old.get_task().lease_epoch,
            "epochs of {} must rise",
            old.get_task().task_id
        );
    }
}

fn has_files(machine: &Machine<'_>, row: &TaskRow) -> Result<bool, RowsError> {
    let task = row.get_task();
    Ok(results::are_marked(machine)
        && (!task.kept_files.is_empty() || results::has_artifacts(machine, &task.task_id)?))
}

pub(crate) struct TaskTable;

impl TaskTable {
    /// Writes the row with this command's position as its revision, and returns it. Also changes
    /// the rows of the task's node, queue and job: the caller must read them again.
    pub(crate) fn put(machine: &mut Machine<'_>, mut row: TaskRow) -> Result<TaskRow, Fault> {
        row.mut_task().revision = machine.position.get();
        if machine.meta.has_had_gpus && gpus::waits_without(row.get_task()) {
            let spec = row.mut_task().mut_spec();
            spec.mut_resources().gpus = spec.gpus_if_any;
        }
        let old = read::task(&machine.rows, row.sequence)?;
        assert_valid_change(old.as_ref(), &row);
        if row.job_sequence == 0 && is_over(row.get_task()) {
            row.retained_since_ms = machine.now_ms();
            row.has_files = has_files(machine, &row)?;
            machine.put_bytes(Table::Retention, Self::retention_key(&row), Vec::new());
        }
        Self::index(machine, old.as_ref(), &row);
        machine.put(Table::Task, keys::number(row.sequence), &row);

        let before = old.as_ref().and_then(lease_holder);
        let after = lease_holder(&row);
        if before != after {
            if let Some((node_id, old)) = before.zip(old.as_ref()) {
                NodeTable::release(machine, node_id, old.get_task())?;
            }
            if let Some(node_id) = after {
                NodeTable::take(machine, node_id, row.get_task())?;
            }
        }
        QueueTable::count_task(machine, old.as_ref(), &row)?;
        let was_open = old.as_ref().is_some_and(|old| !is_over(old.get_task()));
        let is_open = !is_over(row.get_task());
        GroupTable::count(&mut machine.rows, old.as_ref(), Some(&row))?;
        if row.job_sequence != 0 {
            JobTable::count_task(machine, row.job_sequence, was_open, is_open)?;
        }
        Ok(row)
    }

    /// Deletes a task that has ended and that no other task waits for.
    pub(crate) fn delete(machine: &mut Machine<'_>, row: &TaskRow) -> Result<(), RowsError> {
        let sequence = row.sequence;
        let task = row.get_task();
        assert!(is_over(task), "task {} has not ended and must not be deleted", task.task_id);
        machine.delete(Table::Task, keys::number(sequence));
        machine.delete(Table::TaskById, task.task_id.clone().into_bytes());
        machine.delete(Table::TaskByStatus, keys::task_by_status(task.status, sequence));
        if row.job_sequence == 0 {
            machine.delete(Table::Retention, Self::retention_key(row));
        } else {
            machine.delete(Table::TaskByJob, keys::pair(row.job_sequence, sequence));
        }
        if !task.queue.is_empty() {
            machine.delete(Table::TaskByQueue, keys::task_by_queue(&task.queue, sequence));
        }
        GroupTable::count(&mut machine.rows, Some(row), None)
    }

    /// For an ended task without a job.
    pub(crate) fn retention_key(row: &TaskRow) -> Vec<u8> {
        let class = match row.has_files {
            true => RetentionClass::RETENTION_TASK_WITH_FILES,
            false => RetentionClass::RETENTION_TASK,
        };
        keys::retention_of(&row.get_task().principal, class, row.retained_since_ms, row.sequence)
    }

    /// Like `JobTable::classify_again`, for an ended task without a job.
    pub(crate) fn classify_again(
        machine: &mut Machine<'_>,
        mut row: TaskRow,
    ) -> Result<(), RowsError> {
        machine.delete(Table::Retention, Self::retention_key(&row));
        row.has_files = has_files(machine, &row)?;
        machine.put_bytes(Table::Retention, Self::retention_key(&row), Vec::new());
        machine.put(Table::Task, keys::number(row.sequence), &row);
        Ok(())
    }

    fn index(machine: &mut Machine<'_>, old: Option<&TaskRow>, new: &TaskRow) {
        let sequence = new.sequence;
        let task = new.get_task();
        let old_status = old.map(|old| old.get_task().status);
        if old.is_none() {
            machine.put_bytes(
                Table::TaskById,
                task.task_id.clone().into_bytes(),
                keys::number(sequence),
            );
            if new.job_sequence != 0 {
                machine.put_bytes(
                    Table::TaskByJob,
                    keys::pair(new.job_sequence, sequence),
                    Vec::new(),
                );
            }
            if !task.queue.is_empty() {
                machine.put_bytes(
                    Table::TaskByQueue,
                    keys::task_by_queue(&task.queue, sequence),
                    Vec::new(),
                );
            }
        }
        if task.array_count > 0 {
            let key = keys::pair(new.job_sequence, sequence);
            match (old.is_none(), is_over(task)) {
                (_, true) => machine.delete(Table::OpenElement, key),
                (true, false) => machine.put_bytes(Table::OpenElement, key, Vec::new()),
                (false, false) => {}
            }
        }
        if old_status != Some(task.status) {
            if let Some(status) = old_status {
                machine.delete(Table::TaskByStatus, keys::task_by_status(status, sequence));
            }
            machine.put_bytes(
                Table::TaskByStatus,
                keys::task_by_status(task.status, sequence),
                Vec::new(),
            );
        }
        let before = old.and_then(lease_holder);
        if before != lease_holder(new) {
            if let Some(node_id) = before {
                machine.delete(Table::TaskByNode, keys::task_by_node(node_id, sequence));
            }
            if let Some(node_id) = lease_holder(new) {
                machine.put_bytes(
                    Table::TaskByNode,
                    keys::task_by_node(node_id, sequence),
                    Vec::new(),
                );
            }
        }
    }
}
