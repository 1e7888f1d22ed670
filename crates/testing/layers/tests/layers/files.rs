//! Finds the source files of all languages.

use std::fs;
use std::path::{Path, PathBuf};

use crate::source::root;

const FOLDERS: [&str; 7] = ["benches", "bins", "crates", "examples", "ml-code", "proto", "scripts"];

/// Returns the files below `folder`, without those that cargo has built.
fn files_below(folder: &Path) -> Vec<PathBuf> {
    let mut files = Vec::new();
    for entry in fs::read_dir(folder).expect("a folder can be read") {
        let path = entry.expect("a folder can be read").path();
        if !path.is_dir() {
            files.push(path);
        } else if !path.ends_with("target") {
            files.extend(files_below(&path));
        }
    }
    files
}

pub fn files_with(extension: &str) -> Vec<PathBuf> {
    let mut files: Vec<PathBuf> =
        FOLDERS.iter().flat_map(|folder| files_below(&root().join(folder))).collect();
    files.retain(|file| file.extension().is_some_and(|found| found == extension));
    assert!(!files.is_empty(), "no .{extension} file was found");
    files
}
