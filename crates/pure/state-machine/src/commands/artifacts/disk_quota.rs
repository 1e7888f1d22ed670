//! SetDiskQuota: how many bytes of artifacts a replica may hold, as it reports itself.
//! BeginArtifact checks it, and replicas use it to choose where to put new artifacts.

use raftgrid_proto::v1::SetDiskQuota;

use crate::error::Handled;
use crate::keys;
use crate::machine::Machine;
use crate::read;
use crate::reply::not_found;
use crate::tables::put_usage;

/// Sets the limit. It may be below what the replica holds: then the replica gets no more artifacts.
pub(crate) fn set(machine: &mut Machine<'_>, command: &SetDiskQuota) -> Handled {
    let members = read::members_with_removed(&machine.rows)?;
    if !members.iter().any(|member| member.node_id == command.node_id && !member.removed) {
        return Err(not_found("replica", &command.node_id.to_string()));
    }
    let key = keys::usage_of_node(command.node_id);
    let mut row = read::usage(&machine.rows, &key)?;
    if row.bytes_max == command.bytes_max {
        return Ok(machine.existing(machine.position.get()));
    }
    row.bytes_max = command.bytes_max;
    put_usage(machine, key, &row);
    Ok(machine.ok())
}
