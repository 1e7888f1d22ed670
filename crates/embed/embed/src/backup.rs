//! Backups, in the form that those of `controld` have: the files of the state, and a manifest.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use raftgrid_backup_files::{ARTIFACTS, Manifest, STATE, StateFile};
use raftgrid_base::BoxError;
use raftgrid_store::{Checkpointer, StateRows};
use raftgrid_store_rocks::RocksDisk;

/// A backup that is about to be made.
pub(crate) struct Backup {
    pub(crate) checkpointer: Checkpointer<RocksDisk>,
    pub(crate) cluster_id: String,
    pub(crate) node_id: u64,
    pub(crate) target: PathBuf,
}

impl Backup {
    /// Creates the directory `target`. After an error, it removes what it has written.
    pub(crate) fn write(self) -> Result<(), BoxError> {
        let target = self.target.clone();
        fs::create_dir(&target)?;
        self.fill().inspect_err(|_| {
            // The first error is the one to report.
            let _ = fs::remove_dir_all(&target);
        })
    }

    fn fill(self) -> Result<(), BoxError> {
        let state = self.target.join(STATE);
        self.checkpointer.copy_to(&state)?;
        drop(self.checkpointer); // It keeps the data directory open.
        fs::create_dir(self.target.join(ARTIFACTS))?;
        let unix_s = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs();
        let mut manifest = Manifest::made_now(unix_s);
        manifest.cluster_id = self.cluster_id;
        manifest.node_id = self.node_id;
        manifest.state = StateFile::list(&state)?;
        let rows = StateRows::new(RocksDisk::new().open_read_only(&state)?);
        (manifest.index, manifest.term) = rows.applied()?;
        Ok(manifest.write(&self.target)?)
    }
}

/// Compares `backup` with its manifest, and copies the files of its state into `folder`.
///
/// RocksDB alone would take a truncated file for the trace of a crash, and open an older state.
pub(crate) fn copy_state(backup: &Path, folder: &Path) -> Result<(), BoxError> {
    let manifest = Manifest::read(backup)?;
    if !manifest.is_of_embedded_service() {
        return Err("it is a backup of controld; try: gridctl cluster restore".into());
    }
    manifest.verify(backup, &mut |_| ())?;
    for file in &manifest.state {
        fs::copy(backup.join(STATE).join(&file.name), folder.join(&file.name))?;
    }
    Ok(())
}
