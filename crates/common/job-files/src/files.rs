//! The files around a job file. They are on this machine, or on that of a client.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Component, Path, PathBuf};

use raftgrid_config::text_file;

use crate::error::{Error, Result};

/// Bytes of a `pyproject.toml` or `uv.lock`.
const PROJECT_FILE_BYTES_MAX: usize = 16 << 20;

/// The file system of the machine that submits a job.
pub trait Files {
    /// Returns `None` if the file doesn't exist, is too large, or isn't text.
    fn read(&self, path: &Path) -> Option<String>;

    fn exists(&self, path: &Path) -> bool {
        self.read(path).is_some()
    }

    /// Returns a path that is the same for all spellings of this folder.
    fn canonical(&self, folder: &Path) -> Option<PathBuf>;

    /// Returns the path of `file` inside `folder`. The file itself may be a link.
    fn place(&self, file: &Path, folder: &Path) -> Result<String> {
        let parent = self.canonical(folder_of(file)).zip(self.canonical(folder));
        let parent = parent
            .and_then(|(parent, folder)| parent.strip_prefix(folder).ok().map(Path::to_owned));
        let inside = parent.zip(file.file_name()).map(|(parent, name)| parent.join(name));
        let inside = inside.ok_or_else(|| {
            Error::new(format!("{} is not in {}", file.display(), folder.display()), "--folder .")
        })?;
        inside.to_str().map(str::to_owned).ok_or_else(|| {
            let cause = format!("the name of script {} is not UTF-8", file.display());
            Error::new(cause, "rename the script")
        })
    }
}

/// The folder that travels with a script if none is given: its own.
pub fn folder_of(script: &Path) -> &Path {
    script.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

/// The files of this machine.
pub struct LocalFiles;

impl Files for LocalFiles {
    fn read(&self, path: &Path) -> Option<String> {
        text_file::read(path, PROJECT_FILE_BYTES_MAX).ok()
    }

    fn exists(&self, path: &Path) -> bool {
        path.is_file()
    }

    fn canonical(&self, folder: &Path) -> Option<PathBuf> {
        folder.canonicalize().ok()
    }
}

/// The files that a client has sent, by absolute path. It never touches the disk.
pub struct SentFiles {
    texts: BTreeMap<PathBuf, String>,
    missing: RefCell<BTreeSet<PathBuf>>,
}

impl SentFiles {
    /// Takes the text of each file.
    pub fn new(texts: BTreeMap<PathBuf, String>) -> Self {
        Self { texts, missing: RefCell::default() }
    }

    /// Returns the files that were asked for, and not sent.
    pub fn into_missing(self) -> BTreeSet<PathBuf> {
        self.missing.into_inner()
    }
}

impl Files for SentFiles {
    fn read(&self, path: &Path) -> Option<String> {
        let text = self.texts.get(path).cloned();
        if text.is_none() {
            self.missing.borrow_mut().insert(path.to_owned());
        }
        text
    }

    /// It can't know the client's links.
    fn canonical(&self, folder: &Path) -> Option<PathBuf> {
        let mut path = PathBuf::new();
        for part in folder.components() {
            if part == Component::ParentDir {
                path.pop();
            } else {
                path.push(part);
            }
        }
        Some(path)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sent_files_are_placed_by_their_names_and_never_read_from_the_disk() {
        let files = SentFiles::new(BTreeMap::new());
        let place = |file: &str| files.place(Path::new(file), Path::new("/C:/jobs/../code/."));
        assert_eq!(place("/C:/code/./src/a.py").expect("inside"), "src/a.py");
        assert!(place("/C:/code/../a.py").is_err());
        let on_disk = Path::new(env!("CARGO_MANIFEST_DIR")).join("Cargo.toml");
        assert_eq!(files.read(&on_disk), None);
        assert_eq!(files.into_missing(), BTreeSet::from([on_disk]));
    }
}
