//! Watches the free disk space. A failed write ends the process, so the replica must stop writing
//! before the disk is full.
//!
//! The caller checks the space before the start and every second. Below the low-water mark, it
//! refuses writes. If the disk is full nevertheless, the check deletes the ballast file, to make
//! space for the start, truncation, flushes and deletions. The replica decides what to refuse and
//! which replica should lead instead.

use std::path::Path;

use crate::disk::Disk;
use crate::error::StoreError;
use crate::layout::Layout;
use crate::limits::{BALLAST_BYTES, LOW_WATER_BYTES};

/// The free disk space of a data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DiskSpace {
    /// Free bytes, without those of the ballast file.
    pub free_bytes: u64,
    /// Whether `free_bytes` is below the low-water mark, so that the replica must refuse writes.
    pub low: bool,
}

/// Watches the disk space of one data directory.
pub struct DiskSpaceMonitor<D: Disk> {
    disk: D,
    layout: Layout,
    low_water_bytes: u64,
    ballast_bytes: u64,
}

impl<D: Disk> DiskSpaceMonitor<D> {
    /// Uses the default low-water mark and ballast size.
    pub fn new(disk: D, dir: &Path) -> Self {
        Self::with_limits(disk, dir, LOW_WATER_BYTES, BALLAST_BYTES)
    }

    /// Uses the given low-water mark and ballast size.
    pub fn with_limits(disk: D, dir: &Path, low_water_bytes: u64, ballast_bytes: u64) -> Self {
        Self { disk, layout: Layout::new(dir), low_water_bytes, ballast_bytes }
    }

    /// Returns the current disk space. If the disk is full, deletes the ballast file first.
    pub fn check(&self) -> Result<DiskSpace, StoreError> {
        let space = self.measure()?;
        if space.free_bytes >= self.ballast_bytes / 4 {
            return Ok(space);
        }
        self.disk.remove_file(&self.layout.ballast())?;
        self.measure()
    }

    fn measure(&self) -> Result<DiskSpace, StoreError> {
        let free_bytes = self.disk.free_bytes(&self.layout.root)?;
        Ok(DiskSpace { free_bytes, low: free_bytes < self.low_water_bytes })
    }

    /// Creates the ballast file if it is missing and there is enough space. Returns whether the
    /// file exists.
    pub fn keep_ballast(&self) -> Result<bool, StoreError> {
        let path = self.layout.ballast();
        let bytes =
            self.disk.list(&self.layout.root)?.into_iter().find(|entry| entry.name == "ballast");
        if bytes.is_some_and(|entry| entry.bytes >= self.ballast_bytes) {
            return Ok(true);
        }
        if self.measure()?.free_bytes < self.low_water_bytes.saturating_add(self.ballast_bytes) {
            return Ok(false);
        }
        self.disk.allocate(&path, self.ballast_bytes)?;
        Ok(true)
    }
}
