//! The free space of the worker's disk, and the folders of ended attempts.

use std::fs;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};

use rustix::fs::statvfs;

use super::folders;
use crate::limits::{DISK_SHORT_BYTES, DISK_SPARE_BYTES, TASK_DIRS_KEPT};

/// Whether the disk has less than `needed` bytes free beside a reserve: its size divided by
/// `parts`, within `bounds`.
fn lacks(folder: &Path, needed: u64, parts: u64, bounds: RangeInclusive<u64>) -> bool {
    statvfs(folder).is_ok_and(|disk| {
        let reserve = (disk.f_blocks.saturating_mul(disk.f_frsize) / parts)
            .clamp(*bounds.start(), *bounds.end());
        disk.f_bavail.saturating_mul(disk.f_frsize) < needed.saturating_add(reserve)
    })
}

/// Whether caches must be deleted before `needed` bytes are written.
pub(crate) fn is_short_of(folder: &Path, needed: u64) -> bool {
    lacks(folder, needed, 50, DISK_SHORT_BYTES)
}

/// Whether what only saves time must be deleted before `needed` bytes are written.
pub(crate) fn has_little_to_spare(folder: &Path, needed: u64) -> bool {
    lacks(folder, needed, 4, DISK_SPARE_BYTES)
}

/// Whether so many bytes can be written at all.
pub(crate) fn fits(folder: &Path, bytes: u64) -> bool {
    !lacks(folder, bytes, 1, 0..=0)
}

pub(crate) fn is_short(folder: &Path) -> bool {
    is_short_of(folder, 0)
}

/// Deletes the folders of the oldest attempts that have ended, while there are too many or the disk
/// has little room beside `needed` bytes. `is_running` gets the name of a folder, which begins with
/// the epoch.
pub(crate) fn remove_ended(tasks_folder: &Path, needed: u64, is_running: &dyn Fn(&str) -> bool) {
    let ended = |entry: fs::DirEntry| {
        let name = entry.file_name().into_string().ok().filter(|name| !is_running(name))?;
        Some((name.split('-').next()?.parse().ok()?, entry.path()))
    };
    let mut ended: Vec<(u64, PathBuf)> =
        fs::read_dir(tasks_folder).into_iter().flatten().flatten().filter_map(ended).collect();
    ended.sort_unstable();
    let excess = ended.len().saturating_sub(TASK_DIRS_KEPT);
    for (at, (_, folder)) in ended.iter().enumerate() {
        if at >= excess && !has_little_to_spare(tasks_folder, needed) {
            return;
        }
        // A folder that can't be deleted now is tried again later.
        let _ = folders::remove(folder);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn folders_of_running_attempts_stay_even_if_the_disk_is_full() {
        let folder = tempfile::tempdir().expect("a folder");
        let path = |epoch| folder.path().join(format!("{epoch}-ab"));
        let last = TASK_DIRS_KEPT + 10;
        (1..=last).for_each(|epoch| fs::create_dir(path(epoch)).expect("writable"));
        let kept = |needed| {
            remove_ended(folder.path(), needed, &|name| name == "3-ab");
            (1..=last).filter(|epoch| path(*epoch).exists()).collect::<Vec<_>>()
        };
        // This machine's own disk may be so full that it keeps none.
        assert!(kept(0).iter().all(|epoch| *epoch == 3 || *epoch > 10));
        assert_eq!(kept(u64::MAX), [3]);
    }
}
