//! Fetches an input that is a tree into its entry of the cache.

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::Path;
use std::sync::Arc;

use raftgrid_checkpoints::core::restore::Storage;
use raftgrid_checkpoints::files::restore::Restore;
use raftgrid_proto::checkpoints::SNAPSHOT_KIND;
use raftgrid_proto::exit_code;
use raftgrid_proto::outputs::FOLDER_KIND;
use raftgrid_proto::v1::ArtifactInfo;
use raftgrid_trees::files::{LocalFiles, open_regular};
use raftgrid_trees::{
    Fetch, Kind, Link, OpenTree, Priority, Reader, Stored, TransferError, Transfers, Tree, paths,
};

use super::disk;
use super::input_files::{allocated_bytes, is_original, stamp};
use super::input_index::{Donors, is_executable};
use super::input_request::{InputRequest, PAUSE};
use crate::peers::Gang;
use crate::process::task_data::{SetupError, os_error};

/// Linux follows so many links in one path.
const LINKS_MAX: usize = 40;

pub(crate) struct InputFetch<'a> {
    pub(crate) request: &'a InputRequest<'a>,
    pub(crate) info: &'a ArtifactInfo,
    pub(crate) transfers: &'a Transfers,
    pub(crate) gang: Option<&'a Gang>,
    /// Deletes what no attempt needs, until so many bytes fit on the disk.
    pub(crate) free_space: &'a dyn Fn(u64),
}

impl InputFetch<'_> {
    /// Also returns the files that the task gets.
    pub(crate) fn open(&self, scratch: &Path) -> Result<(OpenTree, Tree), SetupError> {
        let Self { request, info, .. } = *self;
        if !self.has_chunks() {
            self.make_room(scratch, info.total_bytes.saturating_mul(2))?;
        }
        let open = self.with_reader(|reader| reader.open(info, scratch))?;
        let tree = open.tree.with_all_variants();
        if info.is_tree && !info.digest.is_empty() && tree.content_digest()[..] != info.digest[..] {
            let why = "the cluster sent another tree than before";
            return Err(request.error(exit_code::TRY_AGAIN, why));
        }
        let mut all_paths = tree.entries.keys().filter(|_| info.kind == FOLDER_KIND);
        if let Some(link) = all_paths.find(|path| leaves(&tree, path)) {
            let why = format!("its link `{}` leads out of it", link.escape_debug());
            return Err(request.error(exit_code::DATA, why));
        }
        Ok((open, tree))
    }

    /// Creates the folders and links of a tree at `root`.
    pub(super) fn create_folders(tree: &Tree, root: &Path) -> io::Result<()> {
        Restore { root, tree, storage: Storage::Private }.prepare().map(drop)
    }

    /// Writes the files that `root` lacks, and that no donor has.
    pub(super) fn fill(
        &self,
        open: &OpenTree,
        tree: &Tree,
        root: &Path,
        donors: Donors,
    ) -> Result<(), SetupError> {
        let failed = os_error("store an input");
        let mut missing = Vec::new();
        let mut missing_bytes = 0;
        for (path, stored) in &tree.entries {
            let Some(bytes) = stored.entry.file_bytes() else { continue };
            let location = paths::locate(root, path);
            if !is_present(stored, &location, &donors).map_err(&failed)? {
                missing.push(path.as_str());
                missing_bytes += bytes.saturating_sub(allocated_bytes(&location));
            }
        }
        drop(donors);
        self.make_room(root.parent().unwrap_or(root), missing_bytes)?;
        self.fetch(open, tree, &missing, root)?;
        for path in missing {
            let location = paths::locate(root, path);
            if is_executable(&tree.entries[path]) {
                fs::set_permissions(&location, Permissions::from_mode(0o700)).map_err(&failed)?;
            }
            stamp(&location).map_err(&failed)?;
        }
        Ok(())
    }

    /// Lets the other members of the gang fetch from the complete input at `root`.
    pub(super) fn offer(&self, root: &Path) {
        if self.gang.is_none() || !self.has_chunks() || !self.request.is_tree(self.info) {
            return;
        }
        // Without the offer, they fetch from the replicas.
        if self.open(root).and_then(|(open, tree)| self.fetch(&open, &tree, &[], root)).is_err() {
            self.withdraw();
        }
    }

    /// Tells the other members not to wait for this one.
    pub(crate) fn withdraw(&self) {
        if let Some((gang, id)) = self.gang.zip(self.info.artifact_id.parse().ok()) {
            gang.close(id);
        }
    }

    pub(super) fn make_room(&self, folder: &Path, bytes: u64) -> Result<(), SetupError> {
        (self.free_space)(bytes);
        let why = format!("the disk of this worker has no room for {bytes} bytes");
        if disk::fits(folder, bytes) {
            Ok(())
        } else {
            Err(self.request.error(exit_code::TRY_AGAIN, why))
        }
    }

    /// Other trees are stored as a tar file.
    fn has_chunks(&self) -> bool {
        self.info.is_tree || self.info.kind == SNAPSHOT_KIND
    }

    fn fetch(
        &self,
        open: &OpenTree,
        tree: &Tree,
        missing: &[&str],
        root: &Path,
    ) -> Result<(), SetupError> {
        let files = Arc::new(LocalFiles(root.to_owned()));
        let fetch = Fetch { wanted: tree, missing, files, team: self.gang.map(|it| it.team(tree)) };
        self.with_reader(|reader| reader.fetch(open, &fetch)).map(drop)
    }

    /// Repeats a transfer while the cluster is unavailable.
    fn with_reader<T>(
        &self,
        transfer: impl Fn(Reader<'_>) -> Result<T, TransferError>,
    ) -> Result<T, SetupError> {
        let InputRequest { control, control_plane, .. } = *self.request;
        let pace = |_: u64| if control.stopped() { Err(TransferError::Cancelled) } else { Ok(()) };
        let store = control_plane.store();
        let link =
            Link { transfers: self.transfers, store, priority: Priority::Restore, pace: &pace };
        loop {
            let error = match transfer(Reader { link }) {
                Ok(value) => return Ok(value),
                Err(error) => error,
            };
            let code = match error {
                TransferError::Unavailable(_) | TransferError::Full(_) if control.pause(PAUSE) => {
                    continue;
                }
                TransferError::NotFound(_) | TransferError::Denied(_) => exit_code::NO_INPUT,
                TransferError::Damaged(_) | TransferError::Invalid(_) => exit_code::DATA,
                TransferError::File { .. } => exit_code::OS,
                // Another worker may know a newer format.
                TransferError::Tree(_)
                | TransferError::Unavailable(_)
                | TransferError::Full(_)
                | TransferError::StaleLease(_)
                | TransferError::Cancelled => exit_code::TRY_AGAIN,
            };
            return Err(self.request.error(code, error));
        }
    }
}

/// Whether a file needs no fetch. A sealed one may belong to another entry too, so a fetch must
/// never write it.
fn is_present(stored: &Stored, location: &Path, donors: &Donors) -> io::Result<bool> {
    let Ok(found) = location.symlink_metadata() else { return Ok(donors.link(stored, location)) };
    if found.nlink() == 1 && !found.permissions().readonly() {
        return Ok(false);
    }
    if is_original(&found) && stored.is_in(&open_regular(location)?)? {
        return Ok(true);
    }
    fs::remove_file(location).map(|()| false)
}

/// Whether this path is a link that leads out of the tree, also through other links.
fn leaves(tree: &Tree, path: &str) -> bool {
    let target_of = |path: &str| match &tree.entries.get(path)?.entry.kind {
        Kind::Link { target } => Some(target.as_str()),
        Kind::File { .. } | Kind::Folder => None,
    };
    if target_of(path).is_none() {
        return false;
    }
    let mut here = paths::parent(path).unwrap_or_default().to_owned();
    let mut ahead = vec![paths::name(path)];
    let mut links = 0;
    while let Some(part) = ahead.pop().filter(|_| links <= LINKS_MAX) {
        let next = match part {
            "" | "." => continue,
            ".." => paths::parent(&here).map(str::to_owned),
            name => Some(paths::join(&here, name)),
        };
        let Some(next) = next else { return true };
        match target_of(&next) {
            Some(target) if target.starts_with('/') => return true,
            Some(target) => {
                ahead.extend(target.rsplit('/'));
                links += 1;
            }
            None => here = next,
        }
    }
    false
}

#[cfg(test)]
mod tests {
    use raftgrid_trees::Entry;

    use super::*;

    #[test]
    fn a_link_leaves_its_tree_also_through_another_link() {
        let links = [
            ("a/top", "..", false),
            ("a/near", "../b/missing", false),
            ("a/through", "top/a/near", false),
            ("loop", "loop", false),
            ("a/far", "../..", true),
            ("absolute", "/etc", true),
            ("a/hidden", "top/../x", true),
        ];
        let mut tree = Tree::default();
        for (path, target, _) in links {
            let kind = Kind::Link { target: target.to_owned() };
            let entry = Entry { kind, ..Entry::plain_folder() };
            tree.entries.insert(path.to_owned(), Stored::new(entry, 0, 0));
        }
        tree.add_missing_folders();
        for (path, _, expected) in links {
            assert_eq!(leaves(&tree, path), expected, "{path}");
        }
    }
}
