//! Keeps hold of a file or folder while a task renames it or puts a link in its place.

use std::fs::{File, Metadata};
use std::io;
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};

use rustix::fs::{Mode, OFlags, ResolveFlags, open, openat2};
use rustix::io::Errno;

/// `O_PATH` doesn't open the file itself. So a pipe doesn't block, and a device doesn't notice.
const FLAGS: OFlags = OFlags::PATH.union(OFlags::CLOEXEC);

pub(crate) struct Pinned(File);

impl Pinned {
    /// Follows links.
    pub(crate) fn new(path: &Path) -> io::Result<Self> {
        Ok(Self(File::from(open(path, FLAGS, Mode::empty())?)))
    }

    /// Fails if the last part of `path` is a link or no folder.
    pub(crate) fn folder(path: &Path) -> io::Result<Self> {
        Ok(Self(File::from(open(
            path,
            FLAGS | OFlags::DIRECTORY | OFlags::NOFOLLOW,
            Mode::empty(),
        )?)))
    }

    /// Fails if `path`, or a link on the way, leads out of `folder`. Needs Linux 5.6.
    pub(crate) fn inside(folder: &Path, path: &Path) -> io::Result<Self> {
        let outside =
            || io::Error::other("it is outside the task's folder, or behind an absolute link");
        let relative = Path::new(".").join(path.strip_prefix(folder).map_err(|_| outside())?);
        let folder = Self::folder(folder)?;
        let resolve = ResolveFlags::BENEATH | ResolveFlags::NO_MAGICLINKS;
        match openat2(&folder.0, relative.as_path(), FLAGS, Mode::empty(), resolve) {
            Ok(found) => Ok(Self(File::from(found))),
            Err(Errno::XDEV) => Err(outside()),
            Err(error) => Err(error.into()),
        }
    }

    pub(crate) fn metadata(&self) -> io::Result<Metadata> {
        self.0.metadata()
    }

    /// Returns a path that leads to this file until `self` is dropped.
    pub(crate) fn path(&self) -> PathBuf {
        PathBuf::from(format!("/proc/self/fd/{}", self.0.as_raw_fd()))
    }

    /// Opens it for reading. Fails unless it is a regular file.
    pub(crate) fn read(&self) -> io::Result<File> {
        if !self.metadata()?.is_file() {
            return Err(io::Error::other("it is no regular file"));
        }
        File::open(self.path())
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn a_pinned_folder_stays_the_same_when_a_link_takes_its_place() {
        let outer = tempfile::tempdir().expect("a folder");
        let path = |name: &str| outer.path().join(name);
        fs::create_dir(path("own")).expect("writable");
        fs::write(path("own/file"), "").expect("writable");
        let pinned = Pinned::folder(&path("own")).expect("a folder");
        fs::rename(path("own"), path("moved")).expect("writable");
        symlink("/etc", path("own")).expect("writable");
        assert!(pinned.path().join("file").exists() && !pinned.path().join("passwd").exists());
        assert!(Pinned::folder(&path("own")).is_err());
    }

    #[test]
    fn only_links_within_the_folder_are_followed_and_pipes_are_not_opened() {
        let outer = tempfile::tempdir().expect("a folder");
        let folder = outer.path().join("task");
        fs::create_dir(&folder).expect("writable");
        fs::write(outer.path().join("secret"), "").expect("writable");
        fs::write(folder.join("file"), "").expect("writable");
        for (link, target) in [("near", "file"), ("up", "../secret"), ("far", "/etc")] {
            symlink(target, folder.join(link)).expect("writable");
        }
        assert!(
            std::process::Command::new("mkfifo")
                .arg(folder.join("pipe"))
                .status()
                .expect("it runs")
                .success()
        );
        let readable = |name: &str| {
            Pinned::inside(&folder, &folder.join(name)).and_then(|it| it.read()).is_ok()
        };
        assert!(readable("file") && readable("near"));
        for name in ["up", "far/passwd", "../secret", "/etc/passwd", "pipe"] {
            assert!(!readable(name), "{name}");
        }
    }
}
