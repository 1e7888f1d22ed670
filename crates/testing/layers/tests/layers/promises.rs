//! The architecture and SECURITY.md name a test for each promise. These tests must exist.

use std::fs;

use crate::files::files_with;
use crate::source::root;

/// The name of a test is a sentence.
const WORDS_MIN: usize = 5;

#[test]
fn each_test_that_a_promise_names_exists() {
    let read = |path| fs::read_to_string(path).expect("a text file can be read");
    let sources: String = ["rs", "py"].into_iter().flat_map(files_with).map(read).collect();
    for page in ["docs/explanation/architecture.md", "SECURITY.md"] {
        let text = read(root().join(page));
        let is_name = |code: &&str| !code.contains(' ') && code.split('_').count() >= WORDS_MIN;
        let names: Vec<&str> = text.split('`').filter(is_name).collect();
        assert!(!names.is_empty(), "{page} names no test");
        for name in names {
            assert!(sources.contains(&format!(" {name}(")), "{page} names the unknown test {name}");
        }
    }
}
