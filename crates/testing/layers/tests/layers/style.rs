//! Checks two rules that rustfmt and clippy can't: the width of all lines, also in macros, strings
//! and comments, and one binding in each statement.

use std::fs;

use crate::files::files_with;
use crate::source::code;

const COLUMNS_MAX: usize = 100;

/// Fails if `breaches` returns a line number for any file with this extension.
fn check_files(extension: &str, breaches: fn(&str) -> Vec<usize>, advice: &str) {
    let mut found = Vec::new();
    for file in files_with(extension) {
        let text = fs::read_to_string(&file).expect("a source file can be read");
        found.extend(breaches(&text).iter().map(|line| format!("{}:{line}", file.display())));
    }
    assert!(found.is_empty(), "{advice}:\n{}", found.join("\n"));
}

fn long_lines(text: &str) -> Vec<usize> {
    let long = (1..).zip(text.lines()).filter(|(_, line)| line.chars().count() > COLUMNS_MAX);
    long.map(|(number, _)| number).collect()
}

/// Returns the rest of `text` if it begins with a tuple.
fn after_tuple(text: &str) -> Option<&str> {
    let inside = text.trim_start().strip_prefix('(')?;
    let mut depth = 0;
    let mut has_comma = false;
    for (at, c) in inside.char_indices() {
        match c {
            ')' if depth == 0 => return has_comma.then(|| inside[at + 1..].trim_start()),
            ',' if depth == 0 => has_comma = true,
            '(' | '[' | '{' => depth += 1,
            ')' | ']' | '}' => depth -= 1,
            _ => {}
        }
    }
    None
}

/// Returns whether `text` begins with `(a, b) = (x, y);`, with or without `let` and types.
fn assigns_tuple_to_tuple(text: &str) -> bool {
    let pattern = text.strip_prefix("let ").unwrap_or(text);
    let Some(rest) = after_tuple(pattern) else { return false };
    let rest = rest.strip_prefix(':').and_then(after_tuple).unwrap_or(rest);
    let after_value = rest.strip_prefix('=').and_then(after_tuple);
    after_value.is_some_and(|end| end.starts_with(';'))
}

fn lines_with_several_bindings(text: &str) -> Vec<usize> {
    let code = code(text);
    let mut found = Vec::new();
    let mut start = 0;
    for (number, line) in (1..).zip(code.split_inclusive('\n')) {
        if !line.trim().is_empty() && assigns_tuple_to_tuple(code[start..].trim_start()) {
            found.push(number);
        }
        start += line.len();
    }
    found
}

#[test]
fn no_line_has_more_than_100_columns() {
    for extension in ["rs", "proto", "sh", "toml"] {
        check_files(extension, long_lines, "wrap these lines");
    }
}

#[test]
fn a_statement_binds_one_name_unless_it_takes_a_tuple_apart() {
    check_files("rs", lines_with_several_bindings, "write one statement for each name");
}

#[test]
fn columns_are_characters_and_not_bytes() {
    let text = format!("{}\n{}", "…".repeat(COLUMNS_MAX), "a".repeat(COLUMNS_MAX + 1));
    assert_eq!(long_lines(&text), [2]);
}

#[test]
fn each_form_of_several_bindings_is_found() {
    for breach in [
        "let (a, mut b) = (f(1, 2), 3);",
        "let (a, b): (u8, u8) = (1, 2);",
        "(self.a, self.b) =\n(x, y);",
    ] {
        assert_eq!(lines_with_several_bindings(&format!("\n{breach}")), [2], "{breach}");
    }
    for allowed in [
        "let (a, b) = pair(x, y);",
        "let (a, b) = (0..9).partition(is_odd);",
        "let (Some(a), Some(b)) = (x, y) else { return };",
        "(a, b) => (x, y),",
        "// let (a, b) = (x, y);",
    ] {
        assert!(lines_with_several_bindings(allowed).is_empty(), "{allowed}");
    }
}
