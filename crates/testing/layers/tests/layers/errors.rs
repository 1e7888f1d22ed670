//! The errors of library crates are types. A caller can't tell two texts apart without reading
//! them.

use std::fs;

use crate::source::{code, crates, root, rust_files, without_tests};

/// Returns the last of several type arguments, without spaces. `text` begins after the `<`.
fn last_argument(text: &str) -> Option<String> {
    let mut depth = 0;
    let mut arguments = vec![String::new()];
    for c in text.replace("->", "").chars().filter(|c| !c.is_whitespace()) {
        match c {
            '>' if depth == 0 => break,
            ',' if depth == 0 => {
                arguments.push(String::new());
                continue;
            }
            '<' | '(' | '[' => depth += 1,
            '>' | ')' | ']' => depth -= 1,
            _ => {}
        }
        arguments.last_mut()?.push(c);
    }
    arguments.into_iter().skip(1).rfind(|argument| !argument.is_empty())
}

/// Returns the line of each `Result` that has a text as its error.
fn text_errors(source: &str) -> Vec<usize> {
    let text = without_tests(&code(source));
    let is_text = |name: String| ["String", "&str", "&'staticstr"].contains(&name.as_str());
    text.match_indices("Result<")
        .filter(|(at, start)| last_argument(&text[at + start.len()..]).is_some_and(is_text))
        .map(|(at, _)| text[..at].matches('\n').count() + 1)
        .collect()
}

#[test]
fn no_library_returns_a_text_as_its_error() {
    let top = root().join("crates");
    let mut found = Vec::new();
    let libraries = crates().into_iter().filter(|folder| folder.starts_with(&top));
    let files: Vec<_> = libraries
        .flat_map(|folder| ["src", "examples"].map(|part| rust_files(&folder.join(part))))
        .flatten()
        .collect();
    assert!(!files.is_empty(), "the crates are not where this test looks for them");
    for file in files {
        let name = file.strip_prefix(&top).expect("it is below crates").display().to_string();
        if !name.contains("/tests/") && !name.ends_with("tests.rs") {
            let source = fs::read_to_string(&file).expect("a source file can be read");
            found.extend(text_errors(&source).iter().map(|line| format!("crates/{name}:{line}")));
        }
    }
    assert!(found.is_empty(), "give these errors a type:\n{}\n", found.join("\n"));
}

#[test]
fn each_text_error_is_seen_and_other_texts_are_not() {
    for (source, expected) in [
        ("fn a() -> Result<(), String> {}", vec![1]),
        ("\ntype A<T> = std::result::Result<T, &'static str>;", vec![2]),
        ("fn a() -> Result<\n    (u8, Vec<u8>),\n    String,\n> {}", vec![1]),
        ("fn a() -> Result<Result<u8, String>, Error> {}", vec![1]),
        ("fn a() -> Result<Box<dyn Fn() -> u8>, String> {}", vec![1]),
        ("fn a() -> Result<String, Error> {} fn b() -> io::Result<String> {}", vec![]),
        ("fn a() -> Result<BTreeMap<u8, String>> {} fn b() -> Result<(u8, String)> {}", vec![]),
        ("// Result<(), String>\n#[cfg(test)]\nfn a() -> Result<(), String> {}", vec![]),
    ] {
        assert_eq!(text_errors(source), expected, "{source}");
    }
}
