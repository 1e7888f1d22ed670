//! Lists a checkpoint folder.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::Path;

use raftgrid_trees::{Entry, Kind, paths};
use walkdir::WalkDir;

use crate::limits::ENTRIES_MAX;

/// Returns the files, folders and links at and below `root`, or nothing if it doesn't exist.
///
/// # Errors
///
/// `root` is a link, a folder can't be read, or there are more than `ENTRIES_MAX` entries.
pub fn scan(root: &Path) -> io::Result<BTreeMap<String, Entry>> {
    scan_up_to(root, ENTRIES_MAX)
}

pub(super) fn scan_up_to(root: &Path, limit: usize) -> io::Result<BTreeMap<String, Entry>> {
    if root.is_symlink() {
        return Err(io::Error::other("it is a link; name the link's target instead"));
    }
    let mut entries = BTreeMap::new();
    for found in WalkDir::new(root).follow_root_links(false) {
        match found.map_err(with_cause).and_then(|found| describe(root, found.path())) {
            Ok(described) => entries.extend(described),
            // The program deletes files at the same time.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(error),
        }
        if entries.len() > limit {
            return Err(io::Error::other(format!("it has more than {limit} files")));
        }
    }
    Ok(entries)
}

/// walkdir's own message has the path, but not the cause.
fn with_cause(error: walkdir::Error) -> io::Error {
    match (error.path(), error.io_error()) {
        (Some(path), Some(cause)) => {
            io::Error::new(cause.kind(), format!("{}: {cause}", path.display()))
        }
        _ => error.into(),
    }
}

/// Returns `None` for sockets, pipes and devices, which have no content.
pub(super) fn describe(root: &Path, location: &Path) -> io::Result<Option<(String, Entry)>> {
    let metadata = fs::symlink_metadata(location)?;
    let kind = if metadata.is_file() {
        Kind::File { bytes: metadata.len() }
    } else if metadata.is_dir() {
        Kind::Folder
    } else if metadata.is_symlink() {
        Kind::Link { target: paths::of_os(&fs::read_link(location)?) }
    } else {
        return Ok(None);
    };
    let path = paths::of_os(location.strip_prefix(root).unwrap_or(location));
    Ok(Some((path, Entry::new(kind, &metadata))))
}
