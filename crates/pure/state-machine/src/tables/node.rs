//! Writes node rows, and what open leases reserve on them.

use raftgrid_proto::v1::{NodeRow, Resources, Task};

use crate::error::Fault;
use crate::gpus;
use crate::keys;
use crate::machine::Machine;
use crate::predicates::over_capacity;
use crate::read;
use crate::rows::{RowsError, Table};

/// The resources that the task reserves on its node, with at least one slot.
pub(crate) fn demand(task: &Task) -> Resources {
    let mut resources = task.get_spec().get_resources().clone();
    resources.slots = resources.slots.max(1);
    resources
}

pub(crate) struct NodeTable;

impl NodeTable {
    pub(crate) fn put(machine: &mut Machine<'_>, row: &NodeRow) {
        machine.put(Table::Node, keys::node(&row.get_node().node_id), row);
    }

    /// Reserves resources for a new lease.
    pub(crate) fn take(machine: &mut Machine<'_>, node_id: &str, task: &Task) -> Result<(), Fault> {
        let demand = demand(task);
        Self::change(machine, node_id, |row| {
            gpus::mark(row.mut_node(), &task.gpu_ids, true);
            row.open_tasks += 1;
            let allocated = row.mut_node().mut_allocated();
            allocated.cpu_milli += demand.cpu_milli;
            allocated.memory_bytes += demand.memory_bytes;
            allocated.gpus += demand.gpus;
            allocated.slots += demand.slots;
            assert_eq!(
                over_capacity(row.get_node()),
                None,
                "node {node_id} is allocated beyond its capacity"
            );
        })
    }

    /// Releases the resources of a lease that ended.
    pub(crate) fn release(
        machine: &mut Machine<'_>,
        node_id: &str,
        task: &Task,
    ) -> Result<(), Fault> {
        const TAKEN: &str = "a lease releases what it reserved";
        let demand = demand(task);
        Self::change(machine, node_id, |row| {
            gpus::mark(row.mut_node(), &task.gpu_ids, false);
            row.mut_node().measurements.retain(|measurement| measurement.task_id != task.task_id);
            row.open_tasks = row.open_tasks.checked_sub(1).expect(TAKEN);
            let allocated = row.mut_node().mut_allocated();
            allocated.cpu_milli = allocated.cpu_milli.checked_sub(demand.cpu_milli).expect(TAKEN);
            allocated.memory_bytes =
                allocated.memory_bytes.checked_sub(demand.memory_bytes).expect(TAKEN);
            allocated.gpus = allocated.gpus.checked_sub(demand.gpus).expect(TAKEN);
            allocated.slots = allocated.slots.checked_sub(demand.slots).expect(TAKEN);
        })
    }

    fn change(
        machine: &mut Machine<'_>,
        node_id: &str,
        change: impl FnOnce(&mut NodeRow),
    ) -> Result<(), Fault> {
        let mut row = read::node(&machine.rows, node_id)?
            .ok_or_else(|| RowsError(format!("node {node_id} holds a lease and has no row")))?;
        change(&mut row);
        row.mut_node().active_tasks = i32::try_from(row.open_tasks).unwrap_or(i32::MAX);
        Self::put(machine, &row);
        Ok(())
    }
}
