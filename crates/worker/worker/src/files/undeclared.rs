//! Keeps the files that a task has written without declaring them.
//!
//! Each entry of its working folder becomes the artifact `TASK/files/NAME`, the smallest first,
//! until a budget is used up. What the cluster doesn't get stays on this worker.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use raftgrid_proto::outputs::{FOLDER_SUFFIX, artifact_of_undeclared};
use raftgrid_trees::Writer;

use super::output_folder::OutputFolder;
use super::outputs::Outputs;
use crate::limits::{LEFTOVERS_NAMED_MAX, UNDECLARED_ARTIFACTS_MAX};

/// The name of the artifact for files that get none of their own.
const OTHERS: &str = "other-files";
/// The name of an artifact has the task's id too.
const NAME_BYTES_MAX: usize = 64;

pub(crate) struct Written {
    pub(crate) path: PathBuf,
    /// Its path in the working folder.
    pub(crate) name: PathBuf,
    pub(crate) bytes: u64,
}

/// The files of one artifact.
struct Part {
    name: String,
    files: Vec<Written>,
}

impl Part {
    fn bytes(&self) -> u64 {
        self.files.iter().map(|file| file.bytes).sum()
    }
}

/// Stores up to `budget` bytes. Returns the other files.
pub(crate) fn store(outputs: &Outputs<'_>, written: Vec<Written>, mut budget: u64) -> Vec<Written> {
    let mut left = Vec::new();
    let mut stored = Vec::new();
    outputs.while_informing(|_| {
        for part in parts(written, budget, &mut left) {
            match budget.checked_sub(part.bytes()).map(|rest| (rest, upload(outputs, &part))) {
                Some((rest, Ok(name))) => {
                    budget = rest;
                    stored.push(name);
                }
                // A cluster that is full or away refuses the next one too.
                Some((_, Err(_))) => {
                    budget = 0;
                    left.extend(part.files);
                }
                None => left.extend(part.files),
            }
        }
    });
    if let Some(first) = stored.first() {
        let names = listed(stored.iter().map(|name| raftgrid_proto::outputs::name_of(name)));
        let line = format!("kept {names}; get one with: gridctl artifact get {first} FILE");
        outputs.log.append(format!("\nraftgrid: {line}\n").as_bytes());
    }
    left
}

/// Groups the files by their entry of the working folder, the smallest group first. One file above
/// the budget goes to `left`, so that its neighbours can still be stored.
fn parts(written: Vec<Written>, budget: u64, left: &mut Vec<Written>) -> Vec<Part> {
    let mut by_entry = BTreeMap::<String, Vec<Written>>::new();
    for file in written {
        match file.bytes > budget {
            true => left.push(file),
            false => by_entry.entry(artifact_name(&file.name)).or_default().push(file),
        }
    }
    if by_entry.len() > UNDECLARED_ARTIFACTS_MAX {
        let files = by_entry.into_values().flatten().collect();
        return vec![Part { name: format!("{OTHERS}{FOLDER_SUFFIX}"), files }];
    }
    let mut parts = Vec::from_iter(by_entry.into_iter().map(|(name, files)| Part { name, files }));
    parts.sort_by_key(Part::bytes);
    parts
}

/// Returns the last part of the name of the artifact that gets this file.
fn artifact_name(path: &Path) -> String {
    let entry = path.iter().next().and_then(|entry| entry.to_str()).unwrap_or_default();
    let is_plain = |letter: char| letter.is_ascii_alphanumeric() || "._-".contains(letter);
    if entry.is_empty() || entry.len() > NAME_BYTES_MAX || !entry.chars().all(is_plain) {
        format!("{OTHERS}{FOLDER_SUFFIX}")
    } else if path == Path::new(entry) {
        entry.to_owned()
    } else {
        format!("{entry}{FOLDER_SUFFIX}")
    }
}

/// Returns the name of the artifact.
fn upload(outputs: &Outputs<'_>, part: &Part) -> io::Result<String> {
    let name = artifact_of_undeclared(&outputs.lease.task_id, &part.name);
    let stored = match &part.files[..] {
        [only] if only.name == Path::new(&part.name) => {
            outputs.put(&name, &mut outputs.files.pin(&only.path)?.read()?)
        }
        files => {
            let top = part.name.strip_suffix(FOLDER_SUFFIX).unwrap_or_default();
            let named = files.iter().map(|file| (file.path.as_path(), file.name.as_path()));
            let folder = OutputFolder::of_files(outputs.files, top, named)?;
            let put = |writer: &Writer<'_>| Outputs::commit(writer, &name, &folder.upload(writer)?);
            outputs.with_writer(true, put)
        }
    };
    stored.map(|_| name).map_err(io::Error::other)
}

/// Names the first few.
pub(crate) fn listed<T: std::fmt::Display>(names: impl ExactSizeIterator<Item = T>) -> String {
    let more = names.len().saturating_sub(LEFTOVERS_NAMED_MAX);
    let first = Vec::from_iter(names.take(LEFTOVERS_NAMED_MAX).map(|name| name.to_string()));
    let more = if more > 0 { format!(" and {more} more") } else { String::new() };
    first.join(", ") + &more
}

#[cfg(test)]
mod tests {
    use super::*;

    fn written(files: &[(&str, u64)]) -> Vec<Written> {
        let file = |(name, bytes): &(&str, u64)| Written {
            path: PathBuf::new(),
            name: name.into(),
            bytes: *bytes,
        };
        files.iter().map(file).collect()
    }

    #[test]
    fn each_entry_of_the_working_folder_is_one_artifact_unless_a_file_is_too_large() {
        let files = [("out/a", 5), ("out/b/c", 4), ("out/huge", 11), ("m.pt", 7), ("a b", 1)];
        let mut left = Vec::new();
        let parts = parts(written(&files), 10, &mut left);
        let found = Vec::from_iter(parts.iter().map(|part| (part.name.as_str(), part.bytes())));
        assert_eq!(found, [("other-files.tar", 1), ("m.pt", 7), ("out.tar", 9)]);
        assert_eq!(Vec::from_iter(left.iter().map(|file| file.bytes)), [11]);
    }

    #[test]
    fn very_many_entries_become_one_artifact() {
        let names = Vec::from_iter((0..1_000).map(|number| format!("{number}.png")));
        let files = Vec::from_iter(names.iter().map(|name| (name.as_str(), 1)));
        let parts = parts(written(&files), 10_000, &mut Vec::new());
        assert_eq!(Vec::from_iter(parts.iter().map(Part::bytes)), [1_000]);
    }
}
