//! NameStandby: an idle node may read what a running gang reads, so that it can replace a machine
//! without a download.

use raftgrid_proto::v1::NameStandby;

use crate::commands::lookup;
use crate::error::Handled;
use crate::machine::Machine;
use crate::predicates::is_assignable;
use crate::reply::precondition;
use crate::tables::TaskTable;

/// The node must be one that could get the task itself.
pub(crate) fn name(machine: &mut Machine<'_>, command: &NameStandby) -> Handled {
    let NameStandby { task_id, epoch, node_id, .. } = command;
    let mut row = lookup::leased_task(machine, task_id, *epoch)?;
    is_assignable(row.get_task(), lookup::node(machine, node_id)?.get_node())
        .map_err(|why| precondition(format!("node {node_id} cannot take task {task_id}: {why}")))?;
    row.standby_node_id.clone_from(node_id);
    TaskTable::put(machine, row)?;
    Ok(machine.ok())
}
