//! Lists a folder that a task has written, and uploads its files. It opens nothing that the task
//! itself can't read.

use std::fs::{self, Metadata};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Component, Path, PathBuf};

use raftgrid_trees::limits::ENTRIES_MAX;
use raftgrid_trees::{
    Entry, Kind, KnownPieces, NewFile, Stored, TransferError, Tree, TreeError, Writer, paths,
};

use super::task_files::TaskFiles;
use crate::limits::OUTPUT_DEPTH_MAX;

pub(super) struct OutputFolder<'a> {
    files: &'a TaskFiles<'a>,
    /// Its files have no pieces.
    tree: Tree,
    /// The path of each file in the tree, and on the disk.
    locations: Vec<(String, PathBuf)>,
}

impl<'a> OutputFolder<'a> {
    pub(super) fn list(files: &'a TaskFiles<'a>, folder: &Path) -> io::Result<Self> {
        let mut listed = Self::new(files, folder.file_name().unwrap_or_default().as_ref());
        listed.add(folder, "", "")?;
        listed.checked()
    }

    /// Lists files, each with its location and its name. If all are in the folder `top`, that is
    /// the tree.
    pub(super) fn of_files<'p>(
        files: &'a TaskFiles<'a>,
        top: &str,
        named: impl Iterator<Item = (&'p Path, &'p Path)> + Clone,
    ) -> io::Result<Self> {
        let is_inside = |name: &Path| name.parent().is_some_and(|it| it.starts_with(top));
        let top = Path::new(if named.clone().all(|(_, name)| is_inside(name)) { top } else { "" });
        let mut listed = Self::new(files, top);
        for (location, name) in named {
            listed.add(location, &paths::of_os(name.strip_prefix(top).unwrap_or(name)), "")?;
        }
        listed.tree.add_missing_folders();
        listed.checked()
    }

    fn new(files: &'a TaskFiles<'a>, name: &Path) -> Self {
        let tree = Tree { name: paths::of_os(name), ..Tree::default() };
        Self { files, tree, locations: Vec::new() }
    }

    fn checked(self) -> io::Result<Self> {
        self.tree.check_limits().map(|()| self).map_err(io::Error::other)
    }

    /// Adds a file or folder. Leaves out sockets, pipes and devices, which have no content.
    /// `followed` is the last link that was followed on the way. Above it, the tree differs from
    /// the disk.
    fn add(&mut self, location: &Path, path: &str, followed: &str) -> io::Result<()> {
        if paths::upwards(path).count() > OUTPUT_DEPTH_MAX {
            let why = format!("it has more than {OUTPUT_DEPTH_MAX} levels of folders");
            return Err(io::Error::other(why));
        }
        let pinned = self.files.pin(location).map_err(|error| {
            io::Error::other(format!("{}: {error}", paths::join(&self.tree.name, path)))
        })?;
        let found = pinned.metadata()?;
        if found.is_file() {
            self.locations.push((path.to_owned(), location.to_owned()));
            return self.insert(path, Kind::File { bytes: found.len() }, &found);
        }
        if !found.is_dir() {
            return Ok(());
        }
        self.insert(path, Kind::Folder, &found)?;
        let mut entries = fs::read_dir(pinned.path())?.collect::<io::Result<Vec<_>>>()?;
        entries.sort_by_key(fs::DirEntry::file_name);
        for entry in entries {
            let location = location.join(entry.file_name());
            let path = paths::join(path, &paths::of_os(entry.file_name().as_ref()));
            // A link that leads out of the folder would mean nothing to the reader, so it is
            // followed.
            let target = fs::read_link(entry.path()).ok();
            let below = paths::inside(&path, followed).unwrap_or(&path);
            match target {
                Some(target) if stays_inside(below, &target) || !location.exists() => {
                    let kind = Kind::Link { target: paths::of_os(&target) };
                    self.insert(&path, kind, &entry.metadata()?)?;
                }
                Some(_) => self.add(&location, &path, &path)?,
                None => self.add(&location, &path, followed)?,
            }
        }
        Ok(())
    }

    fn insert(&mut self, path: &str, kind: Kind, found: &Metadata) -> io::Result<()> {
        if self.tree.entries.len() == ENTRIES_MAX {
            return Err(io::Error::other(TreeError::TooManyEntries(ENTRIES_MAX)));
        }
        self.tree.entries.insert(path.to_owned(), Stored::new(Entry::new(kind, found), 0, 0));
        Ok(())
    }

    /// Stores the files, and returns the tree with their pieces.
    pub(super) fn upload(&self, writer: &Writer<'_>) -> Result<Tree, TransferError> {
        let files = Vec::from_iter(self.locations.iter().map(|(path, _)| NewFile {
            path,
            bytes: self.tree.entries[path].entry.file_bytes().unwrap_or_default(),
            is_optional: false,
        }));
        let source = |file: usize, offset: u64, buffer: &mut [u8]| self.read(file, offset, buffer);
        let all_pieces = writer.files(&files, &source, &KnownPieces::default())?;
        let mut tree = self.tree.clone();
        for (file, pieces) in files.iter().zip(all_pieces) {
            if let Some(stored) = tree.entries.get_mut(file.path) {
                stored.pieces = pieces.unwrap_or_default();
            }
        }
        Ok(tree)
    }

    fn read(&self, file: usize, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        let (path, location) = &self.locations[file];
        let file = self.files.pin(location)?.read()?;
        let read = file.read_exact_at(buffer, offset);
        let found = file.metadata()?;
        let now = Entry::new(Kind::File { bytes: found.len() }, &found);
        let listed = &self.tree.entries[path].entry;
        // A new hard link changes only the ctime, as when another task links the same cached file.
        if now.kind != listed.kind || now.modified_ns != listed.modified_ns {
            return Err(io::Error::other("it has changed during the upload"));
        }
        read
    }
}

/// Whether the link at this path leads to another entry of its tree.
fn stays_inside(link: &str, target: &Path) -> bool {
    let step = |depth: usize, part| match part {
        Component::Normal(_) => Some(depth + 1),
        Component::CurDir => Some(depth),
        Component::ParentDir => depth.checked_sub(1),
        Component::RootDir | Component::Prefix(_) => None,
    };
    target.components().try_fold(link.matches('/').count(), step).is_some()
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    fn shown(folder: &OutputFolder<'_>) -> String {
        let entry = |(path, stored): (&String, &Stored)| match &stored.entry.kind {
            Kind::File { bytes } => format!("{path}={bytes}"),
            Kind::Folder => format!("{path}/"),
            Kind::Link { target } => format!("{path}>{target}"),
        };
        let entries = Vec::from_iter(folder.tree.entries.iter().map(entry));
        format!("{}: {}", folder.tree.name, entries.join(" "))
    }

    #[test]
    fn only_links_that_leave_the_folder_are_followed_and_a_change_is_noticed() {
        let folder = tempfile::tempdir().expect("a folder");
        let at = |path: &str| folder.path().join(path);
        fs::create_dir_all(at("out/plots")).expect("made");
        fs::write(at("out/plots/a"), "png").expect("written");
        fs::write(at("outside"), "large").expect("written");
        std::os::unix::net::UnixListener::bind(at("out/socket")).expect("made");
        for (link, target) in [("plots/b", "../plots/a"), ("far", "../outside"), ("lost", "../no")]
        {
            symlink(target, at("out").join(link)).expect("made");
        }
        let files = TaskFiles { folder: folder.path(), uid: None, view: None };
        let listed = OutputFolder::list(&files, &at("out")).expect("readable");
        assert_eq!(shown(&listed), "out: / far=5 lost>../no plots/ plots/a=3 plots/b>../plots/a");
        listed.read(0, 0, &mut [0; 5]).expect("it is unchanged");
        fs::write(at("outside"), "larger").expect("written");
        assert!(listed.read(0, 0, &mut [0; 5]).is_err());
    }

    #[test]
    fn a_link_that_leaves_a_followed_folder_is_followed_too() {
        let folder = tempfile::tempdir().expect("a folder");
        let at = |path: &str| folder.path().join(path);
        for path in ["out/models", "hub/snapshots/1"] {
            fs::create_dir_all(at(path)).expect("made");
        }
        fs::write(at("hub/blob"), "weights").expect("written");
        symlink("../../blob", at("hub/snapshots/1/model")).expect("made");
        symlink("../../hub/snapshots/1", at("out/models/bert")).expect("made");
        let files = TaskFiles { folder: folder.path(), uid: None, view: None };
        let listed = OutputFolder::list(&files, &at("out")).expect("readable");
        assert_eq!(shown(&listed), "out: / models/ models/bert/ models/bert/model=7");
    }

    #[test]
    fn single_files_keep_their_names_in_the_tar_form() {
        let folder = tempfile::tempdir().expect("a folder");
        let location = folder.path().join("file");
        fs::write(&location, "1").expect("written");
        let files = TaskFiles { folder: folder.path(), uid: None, view: None };
        let list = |top, names: [&str; 2]| {
            let named = names.into_iter().map(|name| (location.as_path(), Path::new(name)));
            shown(&OutputFolder::of_files(&files, top, named).expect("readable"))
        };
        assert_eq!(list("out", ["out/a", "out/b/c"]), "out: / a=1 b/ b/c=1");
        assert_eq!(list("other-files", ["a b", "out/c"]), ": / a b=1 out/ out/c=1");
    }
}
