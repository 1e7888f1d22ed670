//! Finds the files of a folder that any process of this machine has open for writing.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use raftgrid_trees::paths;

/// A link in `/proc/PID/fd` has this permission if its descriptor can write (proc_pid_fd(5)).
const OWNER_WRITES: u32 = 0o200;

/// Returns their paths below `root`. It sees only the processes that the caller may inspect.
pub fn open_for_writing(root: &Path) -> BTreeSet<String> {
    let descriptors = entries(Path::new("/proc")).flat_map(|process| entries(&process.join("fd")));
    descriptors.filter_map(|descriptor| written_path(root, &descriptor)).collect()
}

/// Processes end at any time, so errors are normal here.
fn entries(folder: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    fs::read_dir(folder).into_iter().flatten().flatten().map(|entry| entry.path())
}

fn written_path(root: &Path, descriptor: &Path) -> Option<String> {
    let target = fs::read_link(descriptor).ok()?;
    let path = paths::of_os(target.strip_prefix(root).ok()?);
    let writes = fs::symlink_metadata(descriptor).ok()?.mode() & OWNER_WRITES != 0;
    // A process with other mounts may have another file at this path.
    let opened = fs::metadata(descriptor).ok()?;
    let ours = fs::symlink_metadata(paths::locate(root, &path)).ok()?;
    let is_same_file = (opened.dev(), opened.ino()) == (ours.dev(), ours.ino());
    (writes && is_same_file).then_some(path)
}
