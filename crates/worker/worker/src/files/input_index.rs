//! Lets a new input share the files that cached ones have already, as hard links.
//!
//! The index of an entry has a record for each file: the key of its content in hexadecimal digits,
//! a space, its path, and a zero byte.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, BufWriter, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use raftgrid_base::hex;
use raftgrid_os::digest::Hasher;
use raftgrid_trees::{Stored, Tree, paths};

use super::input_files::is_original;

pub(super) fn is_executable(stored: &Stored) -> bool {
    stored.entry.mode & 0o100 != 0
}

/// Links share their permissions, so those count too.
fn key(stored: &Stored) -> String {
    let mut hasher = Hasher::blake3();
    hasher.update(&[is_executable(stored).into()]);
    stored.pieces.iter().for_each(|piece| hasher.update(piece.digest.as_bytes()));
    hex::encode(&hasher.digest())
}

pub(super) fn write(index: &Path, tree: &Tree) -> io::Result<()> {
    let mut file = BufWriter::new(File::create(index)?);
    for (path, stored) in tree.entries.iter().filter(|(_, stored)| !stored.pieces.is_empty()) {
        write!(file, "{} {path}\0", key(stored))?;
    }
    file.into_inner()?.sync_all()
}

/// The files of some cached inputs, by the keys of their contents.
#[derive(Default)]
pub(super) struct Donors(BTreeMap<String, PathBuf>);

impl Donors {
    /// Adds the files of the input at `root`. It adds none if the index can't be read.
    pub(super) fn add(&mut self, index: &Path, root: &Path) {
        let records = fs::read_to_string(index).unwrap_or_default();
        for (key, path) in records.split('\0').filter_map(|record| record.split_once(' ')) {
            self.0.entry(key.to_owned()).or_insert_with(|| paths::locate(root, path));
        }
    }

    /// Makes `location` a name of an unchanged file with this content. Returns whether it did.
    pub(super) fn link(&self, stored: &Stored, location: &Path) -> bool {
        let is_unchanged = |found: fs::Metadata| {
            is_original(&found)
                && stored.entry.file_bytes() == Some(found.len())
                && is_executable(stored) == (found.mode() & 0o100 != 0)
        };
        self.0.get(&key(stored)).is_some_and(|donor| {
            donor.symlink_metadata().is_ok_and(is_unchanged)
                && fs::hard_link(donor, location).is_ok()
        })
    }
}
