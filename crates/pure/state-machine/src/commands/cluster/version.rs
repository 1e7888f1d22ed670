//! SetClusterVersion, with the migrations from one format of the rows to the next. Each is a part
//! of one entry of the log, so a kill can't leave it half done.

use raftgrid_proto::v1::{RetentionClass, SetClusterVersion};

use super::first_gpus;
use crate::commands::training::modes;
use crate::error::{ApplyError, Fault, Handled};
use crate::machine::Machine;
use crate::reply::precondition;
use crate::rows::{Rows as _, Table};
use crate::tables::{JobTable, TaskTable};
use crate::versions::{CLUSTER_VERSION, OWNERS_AND_RESULTS, TREES, WHOLE_RESULTS};
use crate::{keys, read};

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
    if (current + 1..=command.version).contains(&OWNERS_AND_RESULTS) {
        mark_results(machine)?;
    }
    if (current + 1..=command.version).contains(&WHOLE_RESULTS) {
        first_gpus::note_all_nodes(machine)?;
    }
    if (current + 1..=command.version).contains(&TREES) {
        modes::record_all(machine)?;
    }
    Ok(machine.ok())
}

/// Moves the ended jobs and tasks that have results into their classes. Their ages stay.
fn mark_results(machine: &mut Machine<'_>) -> Result<(), Fault> {
    for sequence in of_class(machine, RetentionClass::RETENTION_JOB)? {
        let row = JobTable::get(machine, sequence)?;
        JobTable::classify_again(machine, row)?;
    }
    for sequence in of_class(machine, RetentionClass::RETENTION_TASK)? {
        if let Some(row) = read::task(&machine.rows, sequence)? {
            TaskTable::classify_again(machine, row)?;
        }
    }
    Ok(())
}

fn of_class(machine: &Machine<'_>, class: RetentionClass) -> Result<Vec<u64>, Fault> {
    let mut sequences = Vec::new();
    machine.rows.scan(Table::Retention, &[class as u8], &[class as u8 + 1], &mut |key, _| {
        sequences.extend(key.get(9..).and_then(keys::first_number));
        true
    })?;
    Ok(sequences)
}
