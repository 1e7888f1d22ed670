//! Opens the files and folders that a task has written, without following its links anywhere.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use raftgrid_proto::outputs::FOLDER_SUFFIX;

use super::pinned::Pinned;
use crate::limits::OUTPUT_DEPTH_MAX;

/// The files of an attempt.
pub(crate) struct TaskFiles<'a> {
    /// The attempt's folder.
    pub(crate) folder: &'a Path,
    /// The user of the task, if that isn't the worker's.
    pub(crate) uid: Option<u32>,
}

impl TaskFiles<'_> {
    /// A task with its own user must not get more from the worker than it can read itself.
    pub(super) fn pin(&self, path: &Path) -> io::Result<Pinned> {
        let Some(uid) = self.uid else { return Pinned::new(path) };
        let pinned = Pinned::inside(self.folder, path)?;
        // It could be a hard link.
        if pinned.metadata()?.uid() != uid {
            return Err(io::Error::other("it belongs to another user"));
        }
        Ok(pinned)
    }
}

/// Opens a file, or packs a folder. Returns what its name gets at the end.
pub(super) fn open(files: &TaskFiles<'_>, path: &Path) -> io::Result<(File, &'static str)> {
    let pinned = files.pin(path)?;
    if !pinned.metadata()?.is_dir() {
        return Ok((pinned.read()?, ""));
    }
    // It has no name, so it disappears when it is closed.
    let mut tar = tar::Builder::new(tempfile::tempfile_in(files.folder)?);
    pack(&mut tar, files, path, Path::new(path.file_name().unwrap_or_default()))?;
    Ok((tar.into_inner()?, FOLDER_SUFFIX))
}

/// Adds a folder under this name. Leaves out sockets, pipes and devices, which have no content.
fn pack(tar: &mut tar::Builder<File>, files: &TaskFiles<'_>, folder: &Path, name: &Path) -> io::Result<()> {
    if name.components().count() > OUTPUT_DEPTH_MAX {
        return Err(io::Error::other(format!("it has more than {OUTPUT_DEPTH_MAX} levels of folders")));
    }
    let pinned = files.pin(folder)?;
    tar.append_dir(name, pinned.path())?;
    let mut entries = fs::read_dir(pinned.path())?.collect::<io::Result<Vec<_>>>()?;
    entries.sort_by_key(fs::DirEntry::file_name);
    for entry in entries {
        let (found, path, name) = (entry.metadata()?, folder.join(entry.file_name()), name.join(entry.file_name()));
        if found.is_dir() {
            pack(tar, files, &path, &name)?;
        } else if found.is_file() {
            tar.append_file(name, &mut files.pin(&path)?.read()?)?;
        } else if found.is_symlink() {
            let mut header = tar::Header::new_gnu();
            header.set_metadata(&found);
            tar.append_link(&mut header, name, fs::read_link(entry.path())?)?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Seek};

    use super::*;

    #[test]
    fn a_file_is_stored_as_it_is_and_a_folder_as_a_tar() {
        let folder = tempfile::tempdir().expect("a folder");
        fs::create_dir_all(folder.path().join("out/plots")).expect("made");
        fs::write(folder.path().join("out/loss.csv"), "0.5").expect("written");
        fs::write(folder.path().join("out/plots/a.png"), "png").expect("written");
        std::os::unix::net::UnixListener::bind(folder.path().join("out/socket")).expect("made");
        std::os::unix::fs::symlink("plots/a.png", folder.path().join("out/newest")).expect("made");
        let files = TaskFiles { folder: folder.path(), uid: None };
        let mut stored = Vec::new();
        let mut store = |output: &str| {
            let (mut file, suffix) = open(&files, &folder.path().join(output))?;
            let mut bytes = Vec::new();
            file.rewind().and_then(|()| file.read_to_end(&mut bytes)).expect("readable");
            stored.push(bytes);
            io::Result::Ok(suffix)
        };
        assert_eq!([store("out/loss.csv").expect("a file"), store("out").expect("a folder")], ["", ".tar"]);
        assert!(store("missing").expect_err("missing").to_string().contains("No such file"));
        assert_eq!(stored[0], b"0.5");
        let target = tempfile::tempdir().expect("a folder");
        tar::Archive::new(&stored[1][..]).unpack(target.path()).expect("a tar");
        assert_eq!(fs::read(target.path().join("out/plots/a.png")).expect("unpacked"), b"png");
        assert_eq!(fs::read_link(target.path().join("out/newest")).expect("a link"), Path::new("plots/a.png"));
    }
}
