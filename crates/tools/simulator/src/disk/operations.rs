//! The store's operations on the files and databases of a simulated disk.

use std::path::Path;

use raftgrid_store::disk::{DirEntry, DiskResult};
use raftgrid_store::{Disk, DiskErrorKind};

use super::image::{self, CorruptImage};
use super::log_db::SimLog;
use super::medium::{Medium, SimDisk};
use super::node::{Db, Dir, Ino, Inode, LogRows, Rows, StateRows, failed};
use super::state_db::SimState;

impl Disk for SimDisk {
    type Log = SimLog;
    type State = SimState;

    fn create_dir(&self, path: &Path) -> DiskResult<()> {
        self.changing("create", path)?.create_dir(path).map(drop)
    }

    fn rename(&self, from: &Path, to: &Path) -> DiskResult<()> {
        self.changing("rename", from)?.rename(from, to)
    }

    fn remove_dir(&self, path: &Path) -> DiskResult<()> {
        self.changing("remove", path)?.remove(path)
    }

    fn remove_file(&self, path: &Path) -> DiskResult<()> {
        self.changing("remove", path)?.remove(path)
    }

    fn list(&self, path: &Path) -> DiskResult<Vec<DirEntry>> {
        Ok(self.live("list", path)?.list(path))
    }

    fn read(&self, path: &Path) -> DiskResult<Option<Vec<u8>>> {
        Ok(self.live("read", path)?.file(path).map(|file| file.visible.clone()))
    }

    fn read_at(&self, path: &Path, offset: u64, length: usize) -> DiskResult<Vec<u8>> {
        let medium = self.live("read", path)?;
        let file = medium
            .file(path)
            .ok_or_else(|| failed(DiskErrorKind::Missing, "read", path, "not found"))?;
        let from = usize::try_from(offset).unwrap_or(usize::MAX).min(file.visible.len());
        let to = from.saturating_add(length).min(file.visible.len());
        Ok(file.visible[from..to].to_vec())
    }

    fn write_at(&self, path: &Path, offset: u64, data: &[u8]) -> DiskResult<()> {
        let mut medium = self.writable("write", path)?;
        let offset = usize::try_from(offset).unwrap_or(usize::MAX);
        medium.file_mut("write", path)?.write(offset, data);
        Ok(())
    }

    fn allocate(&self, path: &Path, _bytes: u64) -> DiskResult<()> {
        // The allocated space isn't tracked. Tests set the free space with `set_free_bytes`.
        let mut medium = self.writable("allocate", path)?;
        medium.file_mut("allocate", path)?.sync();
        Ok(())
    }

    fn sync_file(&self, path: &Path) -> DiskResult<()> {
        self.changing("sync", path)?.sync_file(path)
    }

    fn sync_dir(&self, path: &Path) -> DiskResult<()> {
        self.changing("sync", path)?.sync_dir(path)
    }

    fn free_bytes(&self, path: &Path) -> DiskResult<u64> {
        Ok(self.live("get the free space of", path)?.free_bytes)
    }

    fn nonce(&self) -> u128 {
        let mut medium = self.lock();
        u128::from(medium.rng.next()) << 64 | u128::from(medium.rng.next())
    }

    fn open_log(&self, path: &Path) -> DiskResult<SimLog> {
        let ino = self.database(path, |_, _| Ok(Db::Log(LogRows::default())))?;
        let mut medium = self.live("open", path)?;
        match medium.db(ino) {
            Some(Db::Log(rows)) if rows.open => {
                Err(failed(DiskErrorKind::Locked, "open", path, "it is open"))
            }
            Some(Db::Log(rows)) if rows.corrupt => {
                Err(failed(DiskErrorKind::Corrupted, "open", path, "a checksum is wrong"))
            }
            Some(Db::Log(rows)) => {
                // Like the real database, opening it makes recovered data durable.
                rows.open = true;
                rows.sync();
                drop(medium);
                Ok(SimLog::new(self.clone(), ino, path))
            }
            _ => Err(failed(DiskErrorKind::Corrupted, "open", path, "not a log database")),
        }
    }

    fn open_state(&self, path: &Path) -> DiskResult<SimState> {
        let ino = self.database(path, |medium, ino| {
            let Some(Inode::Dir(dir)) = medium.inodes.get(&ino) else {
                return Ok(Db::State(StateRows::default()));
            };
            if dir.visible.is_empty() {
                return Ok(Db::State(StateRows::default()));
            }
            let rows = read_rows(medium, ino).map_err(|cause| {
                failed(DiskErrorKind::Corrupted, "open", path, &cause.to_string())
            })?;
            Ok(Db::State(StateRows::new(rows)))
        })?;
        let mut medium = self.live("open", path)?;
        match medium.db(ino) {
            Some(Db::State(rows)) if rows.open => {
                Err(failed(DiskErrorKind::Locked, "open", path, "it is open"))
            }
            Some(Db::State(rows)) => {
                rows.open = true;
                drop(medium);
                Ok(SimState::new(self.clone(), ino, path))
            }
            _ => Err(failed(DiskErrorKind::Corrupted, "open", path, "not a state-table database")),
        }
    }

    fn peek_state(&self, path: &Path, keys: &[&[u8]]) -> DiskResult<Vec<Option<Vec<u8>>>> {
        let medium = self.live("open", path)?;
        let ino = medium
            .find(path)
            .ok_or_else(|| failed(DiskErrorKind::Missing, "open", path, "not found"))?;
        match medium.inodes.get(&ino) {
            Some(Inode::Dir(Dir { db: Some(Db::State(state)), .. })) => {
                Ok(keys.iter().map(|key| state.visible.get(*key).cloned()).collect())
            }
            Some(Inode::Dir(dir)) => {
                image::peek(|name| content(&medium, dir, name), keys).map_err(|cause| {
                    failed(DiskErrorKind::Corrupted, "open", path, &cause.to_string())
                })
            }
            Some(Inode::File(_)) | None => {
                Err(failed(DiskErrorKind::Missing, "open", path, "not a directory"))
            }
        }
    }

    fn verify_state(&self, path: &Path) -> DiskResult<()> {
        closed_rows(&*self.live("verify", path)?, path).map(drop)
    }
}

/// Reads the state-table rows in the files of a directory.
pub(super) fn read_rows(medium: &Medium, ino: Ino) -> Result<Rows, CorruptImage> {
    let Some(Inode::Dir(dir)) = medium.inodes.get(&ino) else {
        return Err(CorruptImage::Malformed("not a directory"));
    };
    image::rows(|name| content(medium, dir, name))
}

fn content<'a>(medium: &'a Medium, dir: &Dir, name: &str) -> Option<&'a [u8]> {
    match dir.visible.get(name).and_then(|ino| medium.inodes.get(ino)) {
        Some(Inode::File(file)) => Some(&file.visible),
        Some(Inode::Dir(_)) | None => None,
    }
}

/// Reads all rows of a state-table database that no process has open.
fn closed_rows(medium: &Medium, path: &Path) -> DiskResult<Rows> {
    let ino = medium
        .find(path)
        .ok_or_else(|| failed(DiskErrorKind::Missing, "open", path, "not found"))?;
    if let Some(Inode::Dir(Dir { db: Some(Db::State(state)), .. })) = medium.inodes.get(&ino) {
        return Ok((*state.visible).clone());
    }
    read_rows(medium, ino)
        .map_err(|cause| failed(DiskErrorKind::Corrupted, "open", path, &cause.to_string()))
}
