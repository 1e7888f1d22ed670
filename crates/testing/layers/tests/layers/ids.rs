//! The state machine compares ids as texts, so it must read each number in one spelling only.

use std::fs;

use crate::source::{code, root, rust_files, without_tests};

/// `text_limits.rs` has `parse_number`. `attributes.rs` compares the values of labels, not ids.
const MAY_PARSE: [&str; 2] = ["text_limits.rs", "attributes.rs"];

#[test]
fn the_state_machine_reads_ids_only_with_parse_number() {
    let mut parsing = Vec::new();
    for file in rust_files(&root().join("crates/pure/state-machine/src")) {
        let text =
            without_tests(&code(&fs::read_to_string(&file).expect("a source file can be read")));
        if [".parse(", ".parse::<", "::from_str("]
            .iter()
            .any(|call| text.replace("json::from_str", "").contains(call))
        {
            parsing.extend(file.file_name().map(|name| name.to_string_lossy().into_owned()));
        }
    }
    parsing.sort_by(|a, b| b.cmp(a));
    assert_eq!(parsing, MAY_PARSE);
}
