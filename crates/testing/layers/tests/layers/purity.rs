//! Pure code uses no clock, thread, file, socket, random number or hash map. So the same input
//! always gives the same result. Clippy checks that, with the lists of `clippy.toml`. These tests
//! check that it looks at all pure code.

use std::fs;
use std::path::{Path, PathBuf};

use crate::source::{code, crates, root, rust_files};

const LINTS_ON: &str =
    "#![cfg_attr(not(test), warn(clippy::disallowed_methods, clippy::disallowed_types))]";

/// The roots of the pure crates and modules outside `crates/pure`.
const OTHER_ROOTS: [&str; 5] = [
    "crates/embed/embed-core/src/lib.rs",
    "crates/storage/fragments/src/coding.rs",
    "crates/storage/raft-driver/src/core/mod.rs",
    "crates/testing/folder-simulator/src/lib.rs",
    "crates/worker/checkpoints/src/core/mod.rs",
];

fn read_code(file: &Path) -> String {
    code(&fs::read_to_string(file).unwrap_or_else(|error| panic!("{file:?}: {error}")))
}

#[test]
fn all_pure_code_turns_the_lints_on() {
    let pure = crates().into_iter().filter(|krate| krate.starts_with(root().join("crates/pure")));
    let mut roots: Vec<PathBuf> = pure.map(|krate| krate.join("src/lib.rs")).collect();
    assert!(!roots.is_empty(), "the pure crates are not where this test looks for them");
    roots.extend(OTHER_ROOTS.map(|file| root().join(file)));
    for file in roots {
        assert!(read_code(&file).contains(LINTS_ON), "{file:?} lacks {LINTS_ON}");
    }
}

#[test]
fn no_file_turns_the_lints_off_again() {
    for file in rust_files(&root().join("crates")) {
        let rest = read_code(&file).replace(LINTS_ON, "");
        assert!(!rest.contains("clippy::disallowed_"), "{file:?}: purity has no exceptions");
    }
}

#[test]
fn no_crate_hides_the_lists_with_its_own_configuration() {
    for krate in crates() {
        for folder in krate.ancestors().take_while(|folder| *folder != root()) {
            assert!(!folder.join("clippy.toml").exists(), "{folder:?} has a clippy.toml");
        }
    }
}
