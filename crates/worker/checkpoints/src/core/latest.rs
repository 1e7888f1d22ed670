//! Says quickly whether one of many files follows another file on its disk.

use std::collections::BTreeMap;

use super::partition::File;
use super::version::Version;

/// For each writer, the files that no other one beats in both stamp and ctime (a Pareto front).
/// Stamps and ctimes mostly rise together, so these are few.
#[derive(Default)]
pub(super) struct Latest<'a>(BTreeMap<u32, Vec<&'a Version>>);

impl<'a> Latest<'a> {
    /// Adds those that this attempt has written.
    pub(super) fn add(&mut self, files: &[File<'a>]) {
        for (_, version) in files.iter().filter(|(_, it)| it.is_written()) {
            let front = self.0.entry(version.writer()).or_default();
            if !front.iter().any(|known| covers(known, version)) {
                front.retain(|known| !covers(version, known));
                front.push(version);
            }
        }
    }

    pub(super) fn has_file_after(&self, version: &Version) -> bool {
        self.0.get(&version.writer()).into_iter().flatten().any(|other| other.follows(version))
    }
}

/// Whether `own` follows every file that `other` follows.
fn covers(own: &Version, other: &Version) -> bool {
    let time = |it: &Version| (it.signs.is_open, it.entry().changed_ns);
    own.stored.born >= other.stored.born && time(own) >= time(other)
}
