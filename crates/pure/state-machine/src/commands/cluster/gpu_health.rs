//! ReportGpus and ClearGpuFaults. No task gets a card with a fault or an obstacle.
//!
//! An obstacle ends when the worker no longer reports it. A fault stays until an operator clears
//! it, because a reboot resets the driver's counters, but repairs no card.

use raftgrid_proto::v1::{ClearGpuFaults, Gpu, GpuProblem, NodeRow, Phase, ReportGpus, StopFor};

use crate::commands::lookup;
use crate::commands::tasks::lifecycle;
use crate::error::{Fault, Handled};
use crate::limits::GPU_FAULTS_MAX;
use crate::machine::Machine;
use crate::reply::precondition;
use crate::rows::{Rows, Table};
use crate::tables::NodeTable;
use crate::text_limits::cut;
use crate::{keys, read};

pub(crate) fn report(machine: &mut Machine<'_>, command: &ReportGpus) -> Handled {
    let node_id = &command.node_id;
    let row = lookup::node(machine, node_id)?;
    if command.incarnation != row.get_node().incarnation {
        return Err(precondition(format!("another process of node {node_id} has registered")));
    }
    apply(machine, row, &command.problems)?;
    Ok(machine.ok())
}

/// Stores the row with these problems, and with the faults that the cluster remembers.
pub(super) fn apply(
    machine: &mut Machine<'_>,
    mut row: NodeRow,
    problems: &[GpuProblem],
) -> Result<(), Fault> {
    let node_id = row.get_node().node_id.clone();
    for gpu in row.mut_node().gpus.iter_mut() {
        let problem = problems.iter().find(|it| it.id == gpu.id).unwrap_or_default();
        gpu.obstacle = cut(&problem.obstacle);
        gpu.fault = first_fault(machine, keys::gpu(&node_id, &gpu.id), &problem.fault)?;
    }
    NodeTable::put(machine, &row);
    let mut broken = row.get_node().gpus.iter().filter(|gpu| gpu.is_taken && !gpu.fault.is_empty());
    broken.try_for_each(|gpu| requeue_its_task(machine, &node_id, gpu))
}

/// Returns the fault that is stored under the key. If there is none, it stores the reported one.
fn first_fault(machine: &mut Machine<'_>, key: Vec<u8>, reported: &str) -> Result<String, Fault> {
    if let Some(known) = machine.rows.get(Table::GpuFault, &key)? {
        return Ok(String::from_utf8_lossy(&known).into_owned());
    }
    let fault = cut(reported);
    if !fault.is_empty() && count_faults(machine)? < GPU_FAULTS_MAX {
        machine.put_bytes(Table::GpuFault, key, fault.clone().into_bytes());
    }
    Ok(fault)
}

fn count_faults(machine: &Machine<'_>) -> Result<usize, Fault> {
    let mut count = 0;
    machine.rows.scan(Table::GpuFault, &[], &[], &mut |_, _| {
        count += 1;
        true
    })?;
    Ok(count)
}

/// Like a drain, this uses no retry.
fn requeue_its_task(machine: &mut Machine<'_>, node_id: &str, gpu: &Gpu) -> Result<(), Fault> {
    let tasks = read::tasks_of_node(&machine.rows, node_id)?;
    let task = tasks.into_iter().find(|row| row.get_task().gpu_ids.contains(&gpu.id));
    if let Some(row) = task.filter(|row| row.get_task().phase != Phase::PHASE_STOPPING) {
        let reason = format!("GPU {} of node {node_id} has a fault: {}", gpu.id, gpu.fault);
        lifecycle::stop_for(machine, row, StopFor::STOP_FOR_REQUEUE, &reason)?;
    }
    Ok(())
}

pub(crate) fn clear(machine: &mut Machine<'_>, command: &ClearGpuFaults) -> Handled {
    let mut row = lookup::node(machine, &command.node_id)?;
    for gpu in row.mut_node().gpus.iter_mut().filter(|gpu| !gpu.fault.is_empty()) {
        gpu.fault.clear();
        machine.delete(Table::GpuFault, keys::gpu(&command.node_id, &gpu.id));
    }
    NodeTable::put(machine, &row);
    Ok(machine.ok())
}
