//! The state tables' database on a simulated disk.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use raftgrid_store::DiskErrorKind;
use raftgrid_store::disk::{Batch, DbRead, Direction, DiskResult, StateDb, Visit};

use super::image;
use super::log_db::walk;
use super::medium::{Medium, SimDisk};
use super::node::{Db, Ino, Rows, StateRows, failed};

/// An open state-table database.
pub struct SimState {
    disk: SimDisk,
    ino: Ino,
    path: PathBuf,
}

impl SimState {
    pub(super) fn new(disk: SimDisk, ino: Ino, path: &Path) -> Self {
        Self { disk, ino, path: path.to_owned() }
    }

    fn rows<'a>(
        &self,
        medium: &'a mut Medium,
        action: &'static str,
    ) -> DiskResult<&'a mut StateRows> {
        match medium.db(self.ino) {
            Some(Db::State(rows)) => Ok(rows),
            _ => Err(failed(
                DiskErrorKind::Missing,
                action,
                &self.path,
                "the state tables no longer exist",
            )),
        }
    }

    fn visible(&self) -> DiskResult<Arc<Rows>> {
        let mut medium = self.disk.live("read", &self.path)?;
        Ok(Arc::clone(&self.rows(&mut medium, "read")?.visible))
    }
}

impl Drop for SimState {
    fn drop(&mut self) {
        if let Ok(mut medium) = self.disk.live("close", &self.path)
            && let Some(Db::State(rows)) = medium.db(self.ino)
        {
            rows.open = false;
        }
    }
}

impl DbRead for SimState {
    fn get(&self, key: &[u8]) -> DiskResult<Option<Vec<u8>>> {
        let mut medium = self.disk.live("read", &self.path)?;
        Ok(self.rows(&mut medium, "read")?.visible.get(key).cloned())
    }

    fn scan(
        &self,
        from: &[u8],
        to: &[u8],
        direction: Direction,
        visit: Visit<'_>,
    ) -> DiskResult<()> {
        // Doesn't hold the lock, because visitors may read from the disk.
        let rows = self.visible()?;
        walk(&rows, from, to, direction, visit);
        Ok(())
    }
}

impl StateDb for SimState {
    type View = SimStateView;

    fn write(&self, batch: &Batch) -> DiskResult<()> {
        let mut medium = self.disk.writable("write", &self.path)?;
        self.rows(&mut medium, "write")?.write(batch);
        Ok(())
    }

    fn get_persisted(&self, key: &[u8]) -> DiskResult<Option<Vec<u8>>> {
        let mut medium = self.disk.live("read", &self.path)?;
        Ok(self.rows(&mut medium, "read")?.flushed.get(key).cloned())
    }

    fn flush(&self, wait: bool) -> DiskResult<()> {
        let mut medium = self.disk.writable("flush", &self.path)?;
        let rows = self.rows(&mut medium, "flush")?;
        let count = rows.pending.len();
        if wait {
            rows.flush(count);
        } else {
            rows.flushing = count;
        }
        Ok(())
    }

    fn checkpoint(&self, dir: &Path) -> DiskResult<()> {
        let mut medium = self.disk.writable("copy", &self.path)?;
        if medium.find(dir).is_some() {
            return Err(failed(DiskErrorKind::Other, "copy", dir, "it already exists"));
        }
        let rows = self.rows(&mut medium, "copy")?;
        let count = rows.pending.len();
        rows.flush(count);
        let files = image::files(&rows.flushed);
        medium.create_dir(dir)?;
        for (name, bytes) in files {
            let file = medium.file_mut("copy", &dir.join(name))?;
            file.write(0, &bytes);
            file.sync();
        }
        medium.sync_dir(dir)?;
        if let Some(parent) = dir.parent() {
            medium.sync_dir(parent)?;
        }
        Ok(())
    }

    fn view(self: &Arc<Self>) -> SimStateView {
        // A process that has crashed runs to the end of its turn. Its views must not go back in
        // time.
        let mut medium = self.disk.lock();
        SimStateView(
            self.rows(&mut medium, "read")
                .map(|rows| Arc::clone(&rows.visible))
                .unwrap_or_default(),
        )
    }
}

/// The state tables at one point in time.
pub struct SimStateView(Arc<Rows>);

impl DbRead for SimStateView {
    fn get(&self, key: &[u8]) -> DiskResult<Option<Vec<u8>>> {
        Ok(self.0.get(key).cloned())
    }

    fn scan(
        &self,
        from: &[u8],
        to: &[u8],
        direction: Direction,
        visit: Visit<'_>,
    ) -> DiskResult<()> {
        walk(&self.0, from, to, direction, visit);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use raftgrid_store::Disk;

    use super::*;
    use crate::Rng;

    #[test]
    fn a_view_has_the_last_rows_after_a_crash_within_a_turn() {
        let disk = SimDisk::new(Rng::new(1));
        let state = Arc::new(disk.open_state(Path::new("/state")).expect("no faults"));
        let mut batch = Batch::default();
        batch.put(b"key".to_vec(), b"value".to_vec());
        state.write(&batch).expect("no faults");
        disk.set_crash_countdown(Some(1));
        assert!(state.flush(true).is_err());
        assert_eq!(state.view().get(b"key").expect("it is in memory"), Some(b"value".to_vec()));
    }
}
