//! Protects the files of a cached input.
//!
//! They are read-only, but that doesn't stop root. So they all get one time of modification, and a
//! census finds those that have another.

use std::fs::{self, File, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::Path;
use std::time::{Duration, SystemTime};

use serde::{Deserialize, Serialize};

/// The time of modification of all cached files, in Unix seconds. Zip files can't have one
/// before 1980.
const MODIFIED_S: u64 = 946_684_800;
/// The unit of `st_blocks`, in bytes.
const BLOCK_BYTES: u64 = 512;

/// Counts the files below a path.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Census {
    /// Files with the time `MODIFIED_S`, and their bytes.
    pub(super) original: (u64, u64),
    /// All entries, also folders and links.
    entries: u64,
}

impl Census {
    pub(super) fn of(path: &Path) -> io::Result<Self> {
        let mut census = Self::default();
        walk(path, &mut |_, found| {
            census.entries += 1;
            if is_original(found) {
                census.original = (census.original.0 + 1, census.original.1 + found.len());
            }
            Ok(())
        })?;
        Ok(census)
    }
}

fn modified() -> SystemTime {
    SystemTime::UNIX_EPOCH + Duration::from_secs(MODIFIED_S)
}

/// Visits a path and all that is below it. It follows no link.
fn walk(
    path: &Path,
    visit: &mut dyn FnMut(&Path, &fs::Metadata) -> io::Result<()>,
) -> io::Result<()> {
    let mut open = vec![path.to_owned()];
    while let Some(path) = open.pop() {
        let found = fs::symlink_metadata(&path)?;
        visit(&path, &found)?;
        if found.is_dir() {
            open.extend(
                fs::read_dir(&path)?
                    .map(|entry| Ok(entry?.path()))
                    .collect::<io::Result<Vec<_>>>()?,
            );
        }
    }
    Ok(())
}

/// Whether it is a sealed file that no task has written.
pub(super) fn is_original(found: &fs::Metadata) -> bool {
    found.is_file() && found.modified().is_ok_and(|time| time == modified())
}

/// Marks a new file as original. Files that other entries share keep their time, because a task may
/// have written them meanwhile.
pub(super) fn stamp(file: &Path) -> io::Result<()> {
    File::open(file)?.set_modified(modified())
}

/// Makes all at and below `content` read-only.
pub(super) fn seal(content: &Path) -> io::Result<()> {
    walk(content, &mut |path, found| {
        if found.is_symlink() {
            return Ok(());
        }
        let is_executable = found.is_dir() || found.mode() & 0o100 != 0;
        let mode = if is_executable { 0o555 } else { 0o444 };
        fs::set_permissions(path, Permissions::from_mode(mode))?;
        if found.is_dir() { stamp(path) } else { Ok(()) }
    })
}

/// Returns the disk space that a download has taken so far. Its files have holes.
pub(super) fn allocated_bytes(content: &Path) -> u64 {
    let mut bytes = 0;
    // What can't be read is left out.
    let _ = walk(content, &mut |_, found| {
        bytes += found.blocks() * BLOCK_BYTES;
        Ok(())
    });
    bytes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_seal_does_not_hide_a_write() {
        let folder = tempfile::tempdir().expect("a folder");
        let files = ["kept", "written"].map(|name| folder.path().join(name));
        for file in &files {
            fs::write(file, "rows").and_then(|()| stamp(file)).expect("written");
        }
        fs::write(&files[1], "junk").expect("written");
        seal(folder.path()).expect("sealed");
        assert_eq!(Census::of(folder.path()).expect("counted").original, (1, 4));
        fs::set_permissions(folder.path(), Permissions::from_mode(0o700)).expect("set");
    }
}
