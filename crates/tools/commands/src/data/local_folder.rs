//! Lists a folder or file of this machine as a data set.
//!
//! Its content depends only on names, bytes and the executable bit. Links are followed, and
//! credentials are left out.

use std::fs::{self, File, Metadata};
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

use raftgrid_trees::limits::ENTRIES_MAX;
use raftgrid_trees::{Entry, Kind, Stored, Tree, TreeError, paths};
use rustix::fs::OFlags;

use super::data_set::{CHANGED, Content, DataSet, unchanged};
use crate::limits::{COARSE_FILE_TIME_STEP, FILE_TIME_STEP};
use crate::packing::credentials;

/// `root` is a real path. `warn` gets a line for each file that is left out.
pub(super) fn list(root: &Path, base: &Tree, warn: &dyn Fn(String)) -> io::Result<DataSet> {
    let mut walk = Walk { base, warn, above: Vec::new(), newest_ns: 0, tree: Tree::default() };
    walk.add(root, String::new())?;
    let mut tree = walk.tree;
    if root.is_dir() {
        tree.name = paths::of_os(Path::new(root.file_name().unwrap_or("root".as_ref())));
    }
    wait_for_next_time(walk.newest_ns);
    Ok(DataSet { tree, content: Box::new(LocalContent(root.to_owned())) })
}

/// The times of files advance in steps. A write in the step of the listing would change no time.
fn wait_for_next_time(changed_ns: i64) {
    let is_coarse = changed_ns % Entry::NS_PER_S == 0;
    let step = if is_coarse { COARSE_FILE_TIME_STEP } else { FILE_TIME_STEP };
    let changed = Duration::from_nanos(changed_ns.try_into().unwrap_or_default());
    let age = raftgrid_os::clock::unix_time().saturating_sub(changed);
    std::thread::sleep(step.saturating_sub(age));
}

/// Returns `None` for sockets, pipes and devices.
fn describe(found: &Metadata) -> Option<Entry> {
    if found.is_dir() {
        return Some(Entry { mode: 0o755, changed_ns: 0, ..Entry::new(Kind::Folder, found) });
    }
    let mode = if found.mode() & 0o100 == 0 { 0o644 } else { 0o755 };
    let entry = Entry::new(Kind::File { bytes: found.len() }, found);
    // Two files can have equal sizes and times. The inode tells them apart.
    let changed_ns = entry.changed_ns ^ found.ino().rotate_left(32).cast_signed();
    found.is_file().then_some(Entry { mode, changed_ns, ..entry })
}

struct Walk<'a> {
    base: &'a Tree,
    warn: &'a dyn Fn(String),
    /// The devices and inodes of the folders on the way, to which no link may return.
    above: Vec<(u64, u64)>,
    /// The latest ctime of a file.
    newest_ns: i64,
    tree: Tree,
}

impl Walk<'_> {
    fn add(&mut self, location: &Path, path: String) -> io::Result<()> {
        let shown = location.display();
        let named = |error: io::Error| io::Error::new(error.kind(), format!("{shown}: {error}"));
        let found = fs::metadata(location).map_err(named)?;
        let Some(entry) = describe(&found) else {
            (self.warn)(format!("{shown} is left out: it is no file or folder"));
            return Ok(());
        };
        // The check reads small files, and those of the base have passed it.
        let is_checked = path.is_empty() || unchanged(self.base, &path, &entry).is_some();
        if !is_checked && credentials::look_like(location) {
            let hint = "to send it, name the file itself";
            (self.warn)(format!("{shown} is left out: it looks like a credential; {hint}"));
            return Ok(());
        }
        if self.tree.entries.len() == ENTRIES_MAX {
            return Err(io::Error::other(TreeError::TooManyEntries(ENTRIES_MAX)));
        }
        self.tree.entries.insert(path.clone(), Stored::new(entry.clone(), 0, 0));
        if !found.is_dir() {
            self.newest_ns = self.newest_ns.max(Entry::new(entry.kind, &found).changed_ns);
            return Ok(());
        }
        if self.above.contains(&(found.dev(), found.ino())) {
            return Err(named(io::Error::other("it is a link to a folder above it")));
        }
        self.above.push((found.dev(), found.ino()));
        let names = fs::read_dir(location).map_err(named)?.map(|it| Ok(it?.file_name()));
        for name in names.collect::<io::Result<Vec<_>>>().map_err(named)? {
            self.add(&location.join(&name), paths::join(&path, &paths::of_os(name.as_ref())))?;
        }
        self.above.pop();
        Ok(())
    }
}

struct LocalContent(PathBuf);

impl Content for LocalContent {
    fn read(&self, path: &str, entry: &Entry, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        // A pipe may have taken the file's place.
        let flags = OFlags::NONBLOCK.bits().cast_signed();
        let location = paths::locate(&self.0, path);
        let file = File::options().read(true).custom_flags(flags).open(location)?;
        let read = file.read_exact_at(buffer, offset);
        if describe(&file.metadata()?).as_ref() != Some(entry) {
            return Err(io::Error::other(CHANGED));
        }
        read
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;
    use std::os::unix::fs::{PermissionsExt, symlink};

    use super::*;

    fn folder(names: &[&str]) -> tempfile::TempDir {
        let folder = tempfile::tempdir().expect("a folder");
        for path in names.iter().map(|name| folder.path().join(name)) {
            fs::create_dir_all(path.parent().expect("it has one")).expect("made");
            fs::write(path, "rows").expect("written");
        }
        folder
    }

    #[test]
    fn files_that_were_written_together_are_not_the_same() {
        let names = Vec::from_iter((0..20).map(|fold| format!("{fold}/labels")));
        let folder = folder(&Vec::from_iter(names.iter().map(String::as_str)));
        let entry = |name: &String| describe(&fs::metadata(folder.path().join(name)).unwrap());
        assert!(names.windows(2).all(|pair| entry(&pair[0]) != entry(&pair[1])));
    }

    #[test]
    fn links_are_followed_and_credentials_and_sockets_are_named() {
        let folder = folder(&["data/run.sh", "data/.env", "outside/a"]);
        let root = folder.path().join("data");
        fs::set_permissions(root.join("run.sh"), fs::Permissions::from_mode(0o700)).expect("set");
        symlink("../outside", root.join("more")).expect("made");
        std::os::unix::net::UnixListener::bind(root.join("socket")).expect("made");
        let warnings = RefCell::new(Vec::new());
        let listed = list(&root, &Tree::default(), &|line| warnings.borrow_mut().push(line));
        let tree = listed.expect("readable").tree;
        let modes = tree.entries.iter().map(|(path, it)| format!("{path}:{:o}", it.entry.mode));
        assert_eq!(Vec::from_iter(modes), [":755", "more:755", "more/a:644", "run.sh:755"]);
        assert_eq!((tree.name.as_str(), warnings.borrow().len()), ("data", 2));
    }

    #[test]
    fn a_loop_of_links_is_refused() {
        let folder = folder(&["a/b/rows"]);
        symlink("..", folder.path().join("a/b/up")).expect("made");
        let error = list(folder.path(), &Tree::default(), &drop).err().expect("refused");
        assert!(
            error.to_string().ends_with("a/b/up: it is a link to a folder above it"),
            "{error}"
        );
    }

    #[test]
    fn a_write_after_the_listing_is_noticed_also_with_the_old_size_and_mtime() {
        let folder = folder(&["a"]);
        let DataSet { tree, content } = list(folder.path(), &Tree::default(), &drop).expect("read");
        let read = || content.read("a", &tree.entries["a"].entry, 0, &mut [0; 4]);
        read().expect("it is unchanged");
        let file = File::options().write(true).open(folder.path().join("a")).expect("writable");
        let modified = file.metadata().and_then(|found| found.modified()).expect("a time");
        file.write_all_at(b"cows", 0).and_then(|()| file.set_modified(modified)).expect("written");
        assert_eq!(read().expect_err("it has changed").to_string(), CHANGED);
    }
}
