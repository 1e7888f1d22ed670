//! Counts the starts of a replica, so that no two of its commands have the same id.

use std::path::Path;

use raftgrid_base::mutant;
use raftgrid_store::{Disk, DiskResult};

/// In the data directory. It has one number of eight bytes, which a disk writes atomically.
const FILE: &str = "incarnation";

/// Returns a number above `used` and above those of all earlier calls.
pub(crate) fn next(disk: &impl Disk, dir: &Path, used: u64) -> DiskResult<u64> {
    let path = dir.join(FILE);
    // The file is incomplete only if the first call didn't return.
    let last = disk.read(&path)?.and_then(|file| file.try_into().ok()).map_or(0, u64::from_be_bytes);
    let next = last.max(used).saturating_add(1);
    disk.write_at(&path, 0, &next.to_be_bytes())?;
    if !mutant::on("embed_incarnation_not_synced") {
        disk.sync_file(&path)?;
        disk.sync_dir(dir)?;
    }
    Ok(next)
}
