//! Migrates the state from format 1 as commit 210795f6 wrote it. Later formats differ by their
//! cluster version, and `commands/cluster/version.rs` migrates them through the log.
//!
//! This runs offline, on a copy of the tables:
//!
//! 1. [`Migration::convert_rows`] rewrites the rows.
//! 2. [`Migration::apply`] applies each entry that only the log has.
//! 3. [`Migration::finish`] pauses the trainings, and drops what no longer has its files.
//!
//! The result depends on how many entries only the log has. So two replicas must not migrate
//! separately.

mod detection;
mod entries;
mod finish;
mod ledger;
mod rows;
mod specs;
mod wire;

use raftgrid_proto::erasure_code::CODE_PLAIN_COPIES;
use raftgrid_proto::v1::{ArtifactRow, Receipt};

use crate::apply::with_digest;
use crate::error::{ApplyError, Fault};
use crate::machine::Machine;
use crate::overlay::Layer;
use crate::position::Position;
use crate::rows::{Change, Rows, RowsError, Table};
use crate::{keys, read};

pub use detection::{is_old_payload, is_old_state};

/// What the caller writes after a step.
#[derive(Debug, Default)]
pub struct Migrated {
    /// The new value of each changed row.
    pub changes: Vec<Change>,
    /// Ids and bytes of artifacts that were in their rows. They are plain copies now.
    pub files: Vec<(u64, Vec<u8>)>,
}

/// The migration of one replica.
#[derive(Clone, Copy, Debug)]
pub struct Migration {
    /// Id of the replica that stores the new files.
    pub replica: u64,
}

impl Migration {
    /// Gives the row of an inline artifact a plain copy on this replica.
    fn place(self, row: &mut ArtifactRow) {
        let digest = row.digest.clone();
        row.code_id = CODE_PLAIN_COPIES;
        row.placement = vec![self.replica];
        row.receipts = vec![Receipt { node_id: self.replica, digest, ..Receipt::new() }].into();
    }
}

/// Runs `step` as one command of the cluster, and returns its changes.
fn run(
    rows: &dyn Rows,
    position: Position,
    step: impl FnOnce(&mut Machine<'_>) -> Result<(), Fault>,
) -> Result<Vec<Change>, ApplyError> {
    let mut machine = Machine::of_cluster(Layer::new(rows), read::meta(rows)?, position);
    match step(&mut machine) {
        Ok(()) => {}
        Err(Fault::Stop(error)) => return Err(error),
        Err(Fault::Refused(reply)) => return Err(RowsError(reply.message).into()),
    }
    let meta = machine.meta.clone();
    machine.put(Table::Meta, keys::ONLY.to_vec(), &meta);
    Ok(with_digest(rows, machine.rows)?)
}

/// Returns the keys of a table, so that a step can read and write one row after another.
fn keys_of(rows: &dyn Rows, table: Table) -> Result<Vec<Vec<u8>>, RowsError> {
    let mut found = Vec::new();
    rows.scan(table, &[], &[], &mut |key, _| {
        found.push(key.to_vec());
        true
    })?;
    Ok(found)
}
