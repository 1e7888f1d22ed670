//! Creates a data directory for a new cluster from the files of another cluster's snapshot.
//!
//! All bootstrap members of the new cluster get the same base: the same rows, index, term and
//! configuration. The caller creates the directories of all members with the same [`Restoration`],
//! except for the node id.

use std::io::Read;
use std::path::Path;

use raftgrid_base::BoxError;
use raftgrid_raft_driver::{Index, NodeId, SnapshotMeta, Term};
use raftgrid_state_machine::force_new_cluster::wait_for_later_leases;
use raftgrid_state_machine::{Change, Rows, RowsError, views};
use raftgrid_store::limits::CHUNK_BYTES_MAX;
use raftgrid_store::{
    BootMode, Disk, Draft, Identity, Store, StoreError, is_plain_name, next_base_index,
};

use crate::base::conf_with_voters;
use crate::migrate::migrate_backup;
use crate::replay::end_all_leases;

pub struct RestoreFile<'a> {
    /// Plain file name.
    pub name: String,
    pub content: Box<dyn Read + 'a>,
}

/// Returns changes that follow from the rows.
pub type Settle<'a> = dyn Fn(&dyn Rows) -> Result<Vec<Change>, RowsError> + 'a;

/// Settings of a restore.
pub struct Restoration<'a> {
    /// Id of the new cluster, the same for all bootstrap members.
    pub cluster_id: String,
    /// Cluster id that the settings of the bootstrap members derive.
    pub bootstrap_id: String,
    /// Id of the replica to which the directory will belong.
    pub node_id: NodeId,
    pub bootstrap_members: &'a [NodeId],
    /// Last applied index and term of the snapshot, according to the backup's manifest.
    pub applied: (Index, Term),
    /// Current time in Unix seconds, the same for all bootstrap members.
    pub unix_s: u64,
    /// Returns the changes that assign the rows to the bootstrap members
    /// (`manifest::force_new_cluster::replace_members`). They must be the same for all members.
    pub settle: &'a Settle<'a>,
}

/// Result of a restore.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Restored {
    /// Index and term at which the log of the new cluster starts.
    pub base: (Index, Term),
    /// Digest of the state. It is equal for all bootstrap members.
    pub digest: Vec<u8>,
    /// Number of leases that were ended. Their tasks run again.
    pub leases_ended: usize,
}

/// Fills `dir`, which must be empty. `write_other_files` adds files that do not belong to the
/// store. Until this function returns, a bootstrap member cannot start with the directory.
pub fn restore<'f, D: Disk>(
    disk: D,
    dir: &Path,
    plan: &Restoration<'_>,
    files: impl Iterator<Item = Result<RestoreFile<'f>, BoxError>>,
    write_other_files: impl FnOnce() -> Result<(), BoxError>,
) -> Result<Restored, StoreError> {
    let refused = |cause: String| StoreError::NewCluster {
        action: "restore into",
        dir: dir.display().to_string(),
        cause,
    };
    let rows_failed = |error: RowsError| refused(error.to_string());
    if !disk.list(dir)?.is_empty() {
        return Err(refused("it is not empty; give an empty directory".to_owned()));
    }
    if !plan.bootstrap_members.contains(&plan.node_id) {
        return Err(refused(format!(
            "replica {} is not among the bootstrap members",
            plan.node_id
        )));
    }
    let mode = BootMode::Join { cluster_id: plan.cluster_id.clone(), node_id: plan.node_id };
    let mut booted = Store::open(disk.clone(), dir, mode)?;
    let mut draft = Draft::from_files(&disk, dir, |path| copy_files(&disk, dir, path, files))?;
    if draft.applied() != plan.applied {
        return Err(refused(format!(
            "the backup announces {:?}, but its tables are at {:?}",
            plan.applied,
            draft.applied()
        )));
    }
    let applied = migrate_backup(&mut draft)?;
    let open_before = open_leases(&draft).map_err(rows_failed)?;
    let applied = end_all_leases(&mut draft, applied, "the cluster was restored from a backup")?;
    let changes = (plan.settle)(&draft).map_err(rows_failed)?;
    draft.write(&changes)?;
    draft.write(&wait_for_later_leases(&draft).map_err(rows_failed)?)?;
    let digest = views::digest(&draft).map_err(rows_failed)?;
    let leases_ended = open_before - open_leases(&draft).map_err(rows_failed)?;
    let index = next_base_index(applied, plan.unix_s)
        .ok_or_else(|| refused("no positions are left".to_owned()))?;
    let base = (index, plan.applied.1 + 1);
    draft.install(
        &mut booted,
        SnapshotMeta {
            index: base.0,
            term: base.1,
            conf: conf_with_voters(plan.bootstrap_members),
        },
    )?;
    write_other_files().map_err(|error| refused(error.to_string()))?;
    let own = Identity { bootstrap_id: Some(plan.bootstrap_id.clone()), ..booted.identity.clone() };
    Store::set_identity(&disk, dir, &own)?;
    Ok(Restored { base, digest, leases_ended })
}

/// Copies the files into the folder `path` of the store in `dir`.
fn copy_files<'f, D: Disk>(
    disk: &D,
    dir: &Path,
    path: &Path,
    files: impl Iterator<Item = Result<RestoreFile<'f>, BoxError>>,
) -> Result<(), StoreError> {
    let refused = |cause: String| StoreError::NewCluster {
        action: "restore into",
        dir: dir.display().to_string(),
        cause,
    };
    for file in files {
        let mut file = file.map_err(|error| refused(error.to_string()))?;
        if !is_plain_name(&file.name) {
            return Err(refused(format!("{:?} is not a plain file name", file.name)));
        }
        let target = path.join(&file.name);
        let mut at = 0;
        loop {
            let mut data = Vec::with_capacity(CHUNK_BYTES_MAX);
            let piece = (&mut file.content).take(CHUNK_BYTES_MAX as u64).read_to_end(&mut data);
            piece.map_err(|error| refused(format!("{}: {error}", file.name)))?;
            if data.is_empty() && at > 0 {
                break;
            }
            disk.write_at(&target, at, &data)?;
            if data.is_empty() {
                break;
            }
            at += data.len() as u64;
        }
    }
    Ok(())
}

fn open_leases(rows: &dyn Rows) -> Result<usize, RowsError> {
    let mut open = 0;
    for node in views::node_rows(rows)? {
        open += usize::try_from(node.open_tasks).unwrap_or(0);
    }
    Ok(open)
}
