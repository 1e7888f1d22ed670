//! Once a cluster has had GPUs, tasks that take them if there are any always wait for them. Rented
//! machines come and go, and such a task would need weeks on a processor.

use raftgrid_proto::v1::{Node, NodeRow, TaskStatus};

use crate::error::Fault;
use crate::machine::Machine;
use crate::rows::{Rows as _, Table};
use crate::tables::TaskTable;
use crate::versions::WHOLE_RESULTS;
use crate::{gpus, keys, read};

pub(super) fn note_all_nodes(machine: &mut Machine<'_>) -> Result<(), Fault> {
    let mut nodes = Vec::new();
    read::each(&machine.rows, Table::Node, &[], &[], |row: NodeRow| {
        nodes.push(row);
        true
    })?;
    nodes.iter().try_for_each(|row| note_node(machine, row.get_node()))
}

pub(super) fn note_node(machine: &mut Machine<'_>, node: &Node) -> Result<(), Fault> {
    let has_gpus = node.get_capacity().gpus > 0 || node.has_broken_gpus;
    if !has_gpus || machine.meta.has_had_gpus || !machine.has_version(WHOLE_RESULTS) {
        return Ok(());
    }
    machine.meta.has_had_gpus = true;
    let [from, to] =
        [0, u64::MAX].map(|sequence| keys::task_by_status(TaskStatus::PENDING, sequence));
    let mut waiting = Vec::new();
    machine.rows.scan(Table::TaskByStatus, &from, &to, &mut |key, _| {
        waiting.extend(key.last_chunk().copied().map(u64::from_be_bytes));
        true
    })?;
    for sequence in waiting {
        if let Some(row) =
            read::task(&machine.rows, sequence)?.filter(|it| gpus::waits_without(it.get_task()))
        {
            TaskTable::put(machine, row)?;
        }
    }
    Ok(())
}
