//! The disk's content and the handle through which a store accesses it.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use raftgrid_store::DiskErrorKind;
use raftgrid_store::disk::DiskResult;

use super::node::{Db, Dir, Ino, Inode, failed};
use crate::rng::Rng;

/// The root directory always exists.
pub(super) const ROOT: Ino = 0;

/// Faults of a disk that affect a running process.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Damage {
    /// Writes fail because there is no space left.
    pub full: bool,
    pub sync_fails: bool,
}

#[derive(Clone)]
pub(super) struct Medium {
    pub(super) inodes: BTreeMap<Ino, Inode>,
    pub(super) next_ino: Ino,
    pub(super) rng: Rng,
    pub(super) generation: u64,
    pub(super) damage: Damage,
    pub(super) free_bytes: u64,
    /// Number of changes until the process dies in the middle of a step.
    pub(super) crash_countdown: Option<u64>,
}

/// A process's handle to its disk. It fails once the process has crashed.
#[derive(Clone)]
pub struct SimDisk {
    pub(super) medium: Arc<Mutex<Medium>>,
    pub(super) generation: u64,
}

/// Free space of a disk without faults.
const FREE_BYTES: u64 = 1 << 40;

impl SimDisk {
    /// Creates an empty disk.
    pub fn new(rng: Rng) -> Self {
        let mut root = Dir::default();
        root.sync();
        let inodes = BTreeMap::from([(ROOT, Inode::Dir(root))]);
        let medium = Medium {
            inodes,
            next_ino: ROOT,
            rng,
            generation: 0,
            damage: Damage::default(),
            free_bytes: FREE_BYTES,
            crash_countdown: None,
        };
        Self { medium: Arc::new(Mutex::new(medium)), generation: 0 }
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, Medium> {
        self.medium.lock()
    }

    /// Locks the disk for a read. Fails if the process of this handle has crashed.
    pub(super) fn live(
        &self,
        action: &'static str,
        path: &Path,
    ) -> DiskResult<MutexGuard<'_, Medium>> {
        let medium = self.lock();
        if medium.generation != self.generation || medium.crash_countdown == Some(0) {
            return Err(failed(DiskErrorKind::Other, action, path, "the process has crashed"));
        }
        Ok(medium)
    }

    /// Locks the disk for a change. The process may crash at this change.
    pub(super) fn changing(
        &self,
        action: &'static str,
        path: &Path,
    ) -> DiskResult<MutexGuard<'_, Medium>> {
        let mut medium = self.live(action, path)?;
        if let Some(left) = medium.crash_countdown {
            medium.crash_countdown = Some(left - 1);
            if left == 1 {
                return Err(failed(
                    DiskErrorKind::Other,
                    action,
                    path,
                    "the process crashes at this change",
                ));
            }
        }
        Ok(medium)
    }

    /// Locks the disk for a change that needs free space.
    pub(super) fn writable(
        &self,
        action: &'static str,
        path: &Path,
    ) -> DiskResult<MutexGuard<'_, Medium>> {
        let medium = self.changing(action, path)?;
        if medium.damage.full {
            return Err(failed(DiskErrorKind::NoSpace, action, path, "the disk is full"));
        }
        Ok(medium)
    }

    /// Makes the process crash at its `changes`-th change from now. `None`: it doesn't crash.
    pub fn set_crash_countdown(&self, changes: Option<u64>) {
        self.lock().crash_countdown = changes.map(|changes| changes.max(1));
    }

    /// Returns whether the process has crashed because of `set_crash_countdown`.
    pub fn has_crashed(&self) -> bool {
        self.lock().crash_countdown == Some(0)
    }

    /// Replaces the disk's current faults.
    pub fn set_damage(&self, damage: Damage) {
        self.lock().damage = damage;
    }

    pub fn damage(&self) -> Damage {
        self.lock().damage
    }

    /// Sets the free space. `None`: as much as a disk without faults has.
    pub fn set_free_bytes(&self, bytes: Option<u64>) {
        self.lock().free_bytes = bytes.unwrap_or(FREE_BYTES);
    }

    /// Returns a copy of the disk with other random numbers. A test can crash many copies of one
    /// state.
    pub fn fork(&self, seed: u64) -> Self {
        let medium = Medium { rng: Rng::new(seed), ..self.lock().clone() };
        Self { generation: medium.generation, medium: Arc::new(Mutex::new(medium)) }
    }

    /// Returns a handle for the next process.
    pub fn reopened(&self) -> Self {
        let generation = self.lock().generation;
        Self { medium: Arc::clone(&self.medium), generation }
    }

    pub(super) fn database(
        &self,
        path: &Path,
        make: impl FnOnce(&Medium, Ino) -> DiskResult<Db>,
    ) -> DiskResult<Ino> {
        let mut medium = self.live("open", path)?;
        let ino = medium.create_dir(path)?;
        if medium.db(ino).is_none() {
            let db = make(&medium, ino)?;
            if let Some(dir) = medium.dir_mut(ino) {
                dir.db = Some(db);
            }
        }
        Ok(ino)
    }
}
