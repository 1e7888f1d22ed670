//! RegisterNode, NodeStatusChange, SetEligibility, Deregister and LoadReport. Heartbeats aren't
//! commands: only the leader keeps them, in memory.

use std::collections::BTreeSet;

use protobuf::SingularPtrField;
use raftgrid_proto::limits::MEASUREMENTS_MAX;
use raftgrid_proto::limits::{GPUS_MAX, ID_BYTES_MAX};
use raftgrid_proto::v1::{
    CommandReply, Deregister, LoadReport, Node, NodeRow, NodeStatus, NodeStatusChange, Outcome,
    RegisterNode, SetEligibility,
};

use super::{first_gpus, gpu_health};
use crate::commands::lookup;
use crate::commands::tasks::lifecycle::{Interruption, interrupt};
use crate::error::{Fault, Handled};
use crate::keys;
use crate::limits::{LABELS_MAX, LOADS_MAX, NODE_GROUPS_MAX, NOTE_BYTES_MAX, SLOTS_DEFAULT};
use crate::machine::Machine;
use crate::predicates::{over_capacity, overtaken};
use crate::read;
use crate::reply::{invalid, precondition, refuse};
use crate::rows::Table;
use crate::tables::NodeTable;
use crate::text_limits::{check_bytes, check_id, check_name, check_resources, cut};
use crate::versions::QUICK_RESTARTS;

fn check_node(node: &Node) -> Result<(), Fault> {
    check_id("node.node_id", &node.node_id)?;
    let texts = [
        ("node.address", &node.address),
        ("node.cloud_provider", &node.cloud_provider),
        ("node.region", &node.region),
        ("node.version", &node.version),
        ("node.arch", &node.arch),
        ("node.os", &node.os),
        ("node.container_engine", &node.container_engine),
    ];
    for (field, text) in texts {
        check_bytes(field, text.len(), NOTE_BYTES_MAX)?;
    }
    if node.labels.len() > LABELS_MAX {
        return Err(invalid(
            "node.labels",
            format!("must be at most {LABELS_MAX}, is {}", node.labels.len()),
        ));
    }
    if node.unable.len() > LABELS_MAX {
        return Err(invalid(
            "node.unable",
            format!("must be at most {LABELS_MAX}, is {}", node.unable.len()),
        ));
    }
    if node.task_types.len() > LABELS_MAX {
        let count = node.task_types.len();
        return Err(invalid(
            "node.task_types",
            format!("must be at most {LABELS_MAX}, is {count}"),
        ));
    }
    node.task_types
        .iter()
        .try_for_each(|name| check_name("node.task_types", name, ID_BYTES_MAX, b"/:"))?;
    if node.gpus.len() > GPUS_MAX as usize {
        return Err(invalid(
            "node.gpus",
            format!("must be at most {GPUS_MAX}, is {}", node.gpus.len()),
        ));
    }
    let mut ids = BTreeSet::new();
    for gpu in node.gpus.iter().filter(|gpu| !gpu.id.is_empty()) {
        check_id("node.gpus.id", &gpu.id)?;
        if !ids.insert(&gpu.id) {
            return Err(invalid("node.gpus.id", format!("{} occurs twice", gpu.id)));
        }
    }
    if node.accepted_groups.len() > NODE_GROUPS_MAX {
        return Err(invalid("node.accepted_groups", format!("must be at most {NODE_GROUPS_MAX}")));
    }
    check_resources("node.capacity", node.get_capacity())
}

/// Returns the row of a node: what it reports, with the fields that only the state machine sets.
fn merge_report(machine: &Machine<'_>, reported: &Node, known: Option<&NodeRow>) -> Node {
    let mut node = reported.clone();
    node.status = NodeStatus::HEALTHY;
    if node.last_heartbeat == 0 {
        node.last_heartbeat = machine.now_s();
    }
    if !node.cpu_usage.is_finite() {
        node.cpu_usage = 0.0;
    }
    if !node.memory_usage.is_finite() {
        node.memory_usage = 0.0;
    }
    let gpus = node.gpus.len() as u32;
    let capacity = node.mut_capacity();
    if capacity.slots == 0 {
        capacity.slots = SLOTS_DEFAULT;
    }
    if capacity.gpus == 0 {
        capacity.gpus = gpus;
    }
    let known = known.map(|row| row.get_node()).unwrap_or_default();
    for (index, gpu) in node.gpus.iter_mut().enumerate() {
        if gpu.id.is_empty() {
            gpu.id = index.to_string();
        }
        gpu.is_taken = known.gpus.iter().any(|old| old.id == gpu.id && old.is_taken);
        gpu.fault.clear();
        gpu.obstacle.clear();
    }
    node.measurements = known.measurements.clone();
    node.suspicious_failures = known.suspicious_failures;
    node.eligibility = known.eligibility;
    node.active_tasks = known.active_tasks;
    node.allocated = SingularPtrField::some(known.get_allocated().clone());
    node.incarnation = known.incarnation;
    // A node that registers is healthy until its heartbeats report a problem.
    node.problem.clear();
    node.maintenance_until_ms = known.maintenance_until_ms;
    node
}

/// Registers a node's process.
///
/// The same boot nonce gets the same incarnation again. Another nonce is a new process, so all
/// leases of the old one end. An older process than the known one is refused, because its call may
/// have been delayed.
pub(crate) fn register(machine: &mut Machine<'_>, command: &RegisterNode) -> Handled {
    let reported = command.get_node();
    check_node(reported)?;
    let mut known = read::node(&machine.rows, &reported.node_id)?;
    let same = known.as_ref().is_some_and(|row| row.boot_nonce == command.boot_nonce);
    if known.as_ref().is_some_and(|row| overtaken(row, command.boot_nonce, command.generation)) {
        let why = format!(
            "a newer process of node {} has registered; this one must stop",
            reported.node_id
        );
        return Err(refuse(Outcome::STALE, why));
    }
    if !same && known.is_some() {
        end_leases(machine, &reported.node_id, "the node was restarted")?;
        known = read::node(&machine.rows, &reported.node_id)?;
    }
    let mut node = merge_report(machine, reported, known.as_ref());
    node.legacy = command.boot_nonce == 0;
    node.groups = match (&known, read::token_of_node(&machine.rows, &reported.node_id)?) {
        (_, Some(mut token)) => token.take_token().groups,
        // A revocation must not open the node to all groups.
        (Some(row), None) => row.get_node().groups.clone(),
        (None, None) => Default::default(),
    };
    if !same {
        node.incarnation = machine.position.get();
    } else if over_capacity(&node).is_some() {
        // A node that reports less than its tasks use keeps its old size until it restarts.
        node.capacity =
            known.as_ref().map(|row| row.get_node().capacity.clone()).unwrap_or_default();
    }
    let row = NodeRow {
        boot_nonce: command.boot_nonce,
        generation: command.generation,
        open_tasks: known.as_ref().map_or(0, |row| row.open_tasks),
        node: SingularPtrField::some(node),
        ..NodeRow::default()
    };
    NodeTable::put(machine, &row);
    if machine.has_version(QUICK_RESTARTS) && !row.get_node().gpus.is_empty() {
        gpu_health::apply(machine, row.clone(), &command.gpu_problems)?;
    }
    first_gpus::note_node(machine, row.get_node())?;
    let incarnation = row.get_node().incarnation;
    let reply = if same { machine.existing(incarnation) } else { machine.ok() };
    Ok(CommandReply { id: reported.node_id.clone(), number: incarnation, ..reply })
}

/// Gives a registered node the groups of its new token. If they differ, its leases end: the holder
/// of that token must not act in the tasks of the old one.
pub(crate) fn bind(
    machine: &mut Machine<'_>,
    node_id: &str,
    groups: &[String],
) -> Result<(), Fault> {
    if read::node(&machine.rows, node_id)?.is_none_or(|row| row.get_node().get_groups() == groups) {
        return Ok(());
    }
    end_leases(machine, node_id, "the node was bound to other groups")?;
    let mut row = lookup::node(machine, node_id)?;
    row.mut_node().groups = groups.to_vec().into();
    NodeTable::put(machine, &row);
    Ok(())
}

fn end_leases(machine: &mut Machine<'_>, node_id: &str, reason: &str) -> Result<(), Fault> {
    for row in read::tasks_of_node(&machine.rows, node_id)? {
        // The end of a task may end its job and change the other tasks, so each row is read again.
        if let Some(row) =
            read::task(&machine.rows, row.sequence)?.filter(|row| row.open_epoch != 0)
        {
            interrupt(machine, row, Interruption::Lost, 0, reason)?;
        }
    }
    Ok(())
}

pub(crate) fn change_status(machine: &mut Machine<'_>, command: &NodeStatusChange) -> Handled {
    let mut row = lookup::node(machine, &command.node_id)?;
    let current = row.get_node().incarnation;
    if command.incarnation < current {
        let why = format!(
            "incarnation {} of node {} is over; {current} is current",
            command.incarnation, command.node_id
        );
        return Err(precondition(why));
    }
    row.mut_node().status = command.status;
    let unhealthy = command.status == NodeStatus::UNHEALTHY;
    row.mut_node().problem = if unhealthy { cut(&command.problem) } else { String::new() };
    NodeTable::put(machine, &row);
    Ok(CommandReply { number: current, ..machine.ok() })
}

pub(crate) fn set_eligibility(machine: &mut Machine<'_>, command: &SetEligibility) -> Handled {
    let mut row = lookup::node(machine, &command.node_id)?;
    row.mut_node().eligibility = command.eligibility;
    // An explicit setting ends a maintenance.
    row.mut_node().maintenance_until_ms = 0;
    NodeTable::put(machine, &row);
    Ok(machine.ok())
}

/// Ends the node's leases and deletes its row.
pub(crate) fn deregister(machine: &mut Machine<'_>, command: &Deregister) -> Handled {
    let row = lookup::node(machine, &command.node_id)?;
    let current = row.get_node().incarnation;
    if command.incarnation != current {
        let why = format!(
            "node {} is at incarnation {current}, not {}",
            command.node_id, command.incarnation
        );
        return Err(precondition(why));
    }
    end_leases(machine, &command.node_id, "the node was deregistered")?;
    machine.delete(Table::Node, keys::node(&command.node_id));
    Ok(machine.ok())
}

/// Updates the load of many nodes, as the leader collected it. Skips nodes that have left.
pub(crate) fn report_load(machine: &mut Machine<'_>, command: &LoadReport) -> Handled {
    if command.loads.len() > LOADS_MAX {
        return Err(invalid(
            "loads",
            format!("must be at most {LOADS_MAX}, is {}", command.loads.len()),
        ));
    }
    for load in command.get_loads() {
        let Some(mut row) = read::node(&machine.rows, &load.node_id)? else { continue };
        let node = row.mut_node();
        if load.cpu_usage.is_finite() {
            node.cpu_usage = load.cpu_usage;
        }
        if load.memory_usage.is_finite() {
            node.memory_usage = load.memory_usage;
        }
        node.last_heartbeat = node.last_heartbeat.max(load.last_heartbeat);
        node.measurements = load.measurements.iter().take(MEASUREMENTS_MAX).cloned().collect();
        NodeTable::put(machine, &row);
    }
    Ok(machine.ok())
}
