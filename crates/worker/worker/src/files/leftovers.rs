//! Finds the files that a task has written.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Component, Path, PathBuf};
use std::time::SystemTime;

use super::task_files::TaskFiles;

/// The worker's own files, in the folder of an attempt without a bundle.
const OWN: [&str; 2] = ["log", "stdin"];

/// The files of a task's working folder before it starts, with their sizes and times.
#[derive(Default)]
pub(crate) struct Leftovers {
    found: BTreeMap<PathBuf, (u64, Option<SystemTime>)>,
}

fn inside(folder: &Path, output: &str) -> PathBuf {
    let path = Path::new(output).strip_prefix(folder).unwrap_or(Path::new(output));
    path.components().filter(|part| *part != Component::CurDir).collect()
}

impl Leftovers {
    pub(crate) fn before_start(files: &TaskFiles<'_>, folder: &Path) -> Self {
        // The task's user doesn't own the folder yet.
        Self::list(&TaskFiles { uid: None, ..*files }, folder)
    }

    fn list(files: &TaskFiles<'_>, top: &Path) -> Self {
        let mut found = BTreeMap::new();
        let mut open = vec![PathBuf::new()];
        while let Some(folder) = open.pop() {
            let Ok(pinned) = files.pin(&top.join(&folder)) else { continue };
            for entry in fs::read_dir(pinned.path()).into_iter().flatten().flatten() {
                let path = folder.join(entry.file_name());
                let is_own = top == files.folder && OWN.iter().any(|own| path == Path::new(own));
                match entry.metadata() {
                    Ok(it) if it.is_dir() && entry.file_name() != "__pycache__" => open.push(path),
                    Ok(it) if it.is_file() && !is_own => {
                        found.insert(path, (it.len(), it.modified().ok()));
                    }
                    Ok(_) | Err(_) => {}
                }
            }
        }
        Self { found }
    }

    /// Whether an output has only the files that it had before the task started.
    pub(crate) fn is_untouched(&self, files: &TaskFiles<'_>, folder: &Path, output: &str) -> bool {
        let output = inside(folder, output);
        let below = |all: &Self| {
            Vec::from_iter(all.found.clone().into_iter().filter(|it| it.0.starts_with(&output)))
        };
        let before = below(self);
        !before.is_empty() && below(&Self::list(files, folder)) == before
    }

    /// Returns the new and changed files that are in none of the `declared` paths, with their
    /// sizes. An empty file has nothing to lose.
    pub(crate) fn undeclared(
        &self,
        files: &TaskFiles<'_>,
        folder: &Path,
        declared: &[String],
    ) -> Vec<(PathBuf, u64)> {
        let declared: Vec<PathBuf> = declared.iter().map(|path| inside(folder, path)).collect();
        let mut now = Self::list(files, folder).found;
        now.retain(|path, state| {
            self.found.get(path) != Some(state) && !declared.iter().any(|it| path.starts_with(it))
        });
        let sizes = now.into_iter().map(|(path, (bytes, _))| (path, bytes));
        sizes.filter(|(_, bytes)| *bytes > 0).collect()
    }
}
