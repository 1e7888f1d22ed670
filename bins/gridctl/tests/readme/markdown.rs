//! The project's Markdown pages and their blocks of code.

use std::path::{Path, PathBuf};

/// A fenced block of code.
pub struct Block {
    pub language: String,
    pub text: String,
}

impl Block {
    pub fn first_line(&self) -> &str {
        self.text.lines().next().unwrap_or_default()
    }

    /// Returns the commands of a shell block. Joins lines that end in a backslash with the next
    /// one.
    pub fn commands(&self) -> Vec<String> {
        let text = self.text.replace("\\\n", " ");
        text.lines().map(str::trim).filter(|line| !line.is_empty()).map(str::to_owned).collect()
    }
}

/// The root of the checkout.
pub fn checkout() -> PathBuf {
    // Read the path at run time. Checkouts can share a target directory, so another one may have
    // compiled this test.
    Path::new(&std::env::var("CARGO_MANIFEST_DIR").expect("cargo runs the tests")).join("../..")
}

pub fn read(page: &str) -> String {
    std::fs::read_to_string(checkout().join(page))
        .unwrap_or_else(|error| panic!("failed to read {page}: {error}"))
}

/// README.md and all pages of docs/, relative to the checkout.
pub fn pages() -> Vec<String> {
    let mut pages = vec!["README.md".to_owned()];
    let mut folders = vec!["docs".to_owned()];
    while let Some(folder) = folders.pop() {
        for entry in std::fs::read_dir(checkout().join(&folder)).expect("a folder can be read") {
            let entry = entry.expect("a folder can be read");
            let path = format!("{folder}/{}", entry.file_name().to_string_lossy());
            if entry.path().is_dir() {
                folders.push(path);
            } else if path.ends_with(".md") {
                pages.push(path);
            }
        }
    }
    pages.sort();
    pages
}

/// The blocks of a page in order. Blocks in lists lose their indentation.
pub fn blocks(page: &str) -> Vec<Block> {
    let text = read(page);
    let mut lines = text.lines();
    let mut blocks = Vec::new();
    while let Some(line) = lines.next() {
        let Some(language) = line.trim_start().strip_prefix("```") else { continue };
        let indentation = line.len() - line.trim_start().len();
        let mut text = String::new();
        for line in lines.by_ref().take_while(|line| line.trim() != "```") {
            text.push_str(line.get(indentation..).unwrap_or_default());
            text.push('\n');
        }
        blocks.push(Block { language: language.to_owned(), text });
    }
    blocks
}

/// The inline code of a page, outside its blocks.
pub fn inline_code(page: &str) -> Vec<String> {
    let mut text = String::new();
    let mut in_block = false;
    for line in read(page).lines() {
        if line.trim_start().starts_with("```") {
            in_block = !in_block;
        } else if !in_block {
            text.push_str(line);
            text.push('\n');
        }
    }
    text.split('`')
        .skip(1)
        .step_by(2)
        .map(|code| code.split_whitespace().collect::<Vec<_>>().join(" "))
        .collect()
}
