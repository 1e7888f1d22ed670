//! Lists a checkpoint folder.

use std::collections::BTreeMap;
use std::fs::{self, Metadata};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use walkdir::WalkDir;

use crate::core::listing::{Entry, Kind};
use crate::limits::ENTRIES_MAX;

pub(super) const NS_PER_S: i64 = 1_000_000_000;

/// Returns where a path of the folder `root` is on this machine.
pub fn locate(root: &Path, path: &str) -> PathBuf {
    if path.is_empty() { root.to_owned() } else { root.join(path) }
}

/// Returns the files, folders and links at and below `root`, or nothing if it doesn't exist.
///
/// # Errors
///
/// `root` is a link, a folder can't be read, a name isn't UTF-8, or there are more than
/// `ENTRIES_MAX` entries.
pub fn scan(root: &Path) -> io::Result<BTreeMap<String, Entry>> {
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
        if entries.len() > ENTRIES_MAX {
            return Err(io::Error::other(format!("it has more than {ENTRIES_MAX} files")));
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
        Kind::Link { target: text(&fs::read_link(location)?)? }
    } else {
        return Ok(None);
    };
    let path = text(location.strip_prefix(root).unwrap_or(location))?;
    Ok(Some((path, entry_of(kind, &metadata))))
}

pub(super) fn entry_of(kind: Kind, metadata: &Metadata) -> Entry {
    let in_ns = |seconds: i64, ns: i64| seconds.saturating_mul(NS_PER_S).saturating_add(ns);
    Entry {
        kind,
        mode: metadata.mode() & 0o777,
        modified_ns: in_ns(metadata.mtime(), metadata.mtime_nsec()),
        changed_ns: in_ns(metadata.ctime(), metadata.ctime_nsec()),
    }
}

fn text(path: &Path) -> io::Result<String> {
    let not_text = || io::Error::other(format!("the name {} isn't UTF-8", path.display()));
    path.to_str().map(str::to_owned).ok_or_else(not_text)
}
