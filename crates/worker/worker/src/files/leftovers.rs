//! Finds the files that a task has written and that are no outputs, so that its log can name them.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Component, Path, PathBuf};
use std::time::SystemTime;

use super::task_files::TaskFiles;
use crate::limits::{LEFTOVERS_NAMED_MAX, LEFTOVERS_SEEN_MAX};

/// The worker's own files, in the folder of an attempt without a bundle.
const OWN: [&str; 2] = ["log", "stdin"];

/// The files of a task's working folder before it starts, with their sizes and times.
pub(crate) struct Leftovers {
    found: BTreeMap<PathBuf, (u64, Option<SystemTime>)>,
    is_whole: bool,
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
        let mut seen = 0;
        while let Some(folder) = open.pop() {
            let Ok(pinned) = files.pin(&top.join(&folder)) else { continue };
            for entry in fs::read_dir(pinned.path())
                .into_iter()
                .flatten()
                .flatten()
                .take(LEFTOVERS_SEEN_MAX - seen)
            {
                seen += 1;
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
        Self { found, is_whole: seen < LEFTOVERS_SEEN_MAX }
    }

    /// Whether an output has only the files that it had before the task started.
    pub(crate) fn is_untouched(&self, files: &TaskFiles<'_>, folder: &Path, output: &str) -> bool {
        let output = inside(folder, output);
        let below = |all: &Self| {
            Vec::from_iter(all.found.clone().into_iter().filter(|it| it.0.starts_with(&output)))
        };
        let before = below(self);
        // A list that was cut short can miss a change.
        !before.is_empty()
            && self.is_whole
            && Some(Self::list(files, folder))
                .is_some_and(|now| now.is_whole && below(&now) == before)
    }

    /// Returns a line for the log that names the largest new or changed files, if there are any.
    pub(crate) fn describe(
        &self,
        files: &TaskFiles<'_>,
        folder: &Path,
        outputs: &[String],
    ) -> Option<String> {
        let outputs: Vec<PathBuf> = outputs.iter().map(|output| inside(folder, output)).collect();
        let mut lost: Vec<_> = Self::list(files, folder).found.into_iter().collect();
        lost.retain(|(path, now)| {
            self.found.get(path) != Some(now) && !outputs.iter().any(|it| path.starts_with(it))
        });
        lost.retain(|(_, (bytes, _))| *bytes > 0);
        lost.sort_by_key(|(_, (bytes, _))| std::cmp::Reverse(*bytes));
        let names: Vec<String> =
            lost.iter().take(LEFTOVERS_NAMED_MAX).map(|it| it.0.display().to_string()).collect();
        let more = if lost.len() > names.len() {
            format!(" and {} more", lost.len() - names.len())
        } else {
            String::new()
        };
        let line = format!(
            "\nraftgrid: not kept: {}{more}; to keep a file, list it in outputs\n",
            names.join(", ")
        );
        (!names.is_empty()).then_some(line)
    }
}
