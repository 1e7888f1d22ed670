//! MeetPeers: a member of a gang names the port at which it serves pieces of trees.

use protobuf::Message;
use raftgrid_proto::limits::SLICE_PORT_BYTES_MAX;
use raftgrid_proto::v1::MeetPeers;

use crate::commands::lookup;
use crate::error::Handled;
use crate::machine::Machine;
use crate::reply::precondition;
use crate::tables::TaskTable;
use crate::text_limits::check_bytes;

pub(crate) fn name_port(machine: &mut Machine<'_>, command: &MeetPeers) -> Handled {
    let mut row = lookup::leased_task(machine, &command.task_id, command.lease_epoch)?;
    if !row.has_gang() {
        return Err(precondition(format!("task {} is in no gang", command.task_id)));
    }
    check_bytes("port", command.get_port().compute_size() as usize, SLICE_PORT_BYTES_MAX)?;
    row.peer_port.clone_from(&command.port);
    row.peer_epoch = command.lease_epoch;
    TaskTable::put(machine, row)?;
    Ok(machine.ok())
}
