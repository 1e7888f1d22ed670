//! SetClusterVersion.

use raftgrid_proto::v1::SetClusterVersion;

use crate::commands::CLUSTER_VERSION;
use crate::error::{ApplyError, Fault, Handled};
use crate::machine::Machine;
use crate::reply::precondition;

/// Raises the cluster version, which never falls. A replica that doesn't know the new version
/// stops, because it couldn't apply the commands that follow.
pub(crate) fn set_version(machine: &mut Machine<'_>, command: &SetClusterVersion) -> Handled {
    if command.version > CLUSTER_VERSION {
        return Err(Fault::Stop(ApplyError::UnknownVersion {
            index: machine.position.index(),
            wanted: command.version,
            known: CLUSTER_VERSION,
        }));
    }
    let current = machine.meta.cluster_version;
    if command.version < current {
        return Err(precondition(format!(
            "the cluster is at cluster version {current}, which never falls"
        )));
    }
    if command.version > current {
        machine.meta.cluster_version = command.version;
        machine.meta.version_since = machine.position.get();
        machine.meta.version_since_ms = machine.meta.cluster_time_ms;
    }
    Ok(machine.ok())
}
