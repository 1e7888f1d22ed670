//! Limits the length of source files.

use std::fs;

use crate::source::{crates, rust_files};

const LINES_MAX: usize = 800;

/// Returns the number of lines, including a last line without a line break.
fn lines(source: &str) -> usize {
    source.lines().count()
}

#[test]
fn every_source_file_is_below_800_lines() {
    let files: Vec<_> = crates().iter().flat_map(|krate| rust_files(&krate.join("src"))).collect();
    assert!(files.len() > 50, "only {} source files were found", files.len());
    let mut long = Vec::new();
    for file in files {
        let count = lines(&fs::read_to_string(&file).expect("a source file can be read"));
        if count >= LINES_MAX {
            long.push(format!("{} has {count} lines; split it", file.display()));
        }
    }
    assert!(long.is_empty(), "\n{}\n", long.join("\n"));
}
