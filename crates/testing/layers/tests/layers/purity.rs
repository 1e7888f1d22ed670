//! Pure code uses no clock, thread, file, socket, random number or hash map. So the same input
//! always gives the same result.

use std::fs;

use crate::source::{code, contains_word, root, rust_files, without_tests};

/// Folders and files of pure code.
const PURE_SOURCES: &[&str] = &[
    "crates/pure/base/src",
    "crates/pure/proto/src",
    "crates/pure/state-machine/src",
    "crates/pure/controllers/src",
    "crates/pure/aggregation/src",
    "crates/pure/torchft-quorum/src",
    "crates/storage/raft-driver/src/core",
    "crates/storage/raft-driver/src/core.rs",
    "crates/embed/embed-core/src",
    "crates/storage/fragments/src/coding",
    "crates/storage/fragments/src/coding.rs",
];

/// Identifiers and paths that pure code must not contain.
const FORBIDDEN: &[&str] = &[
    "Instant::now",
    "SystemTime",
    "thread::spawn",
    "std::thread",
    "std::fs",
    "std::net",
    "std::env",
    "std::process",
    "HashMap",
    "HashSet",
    "RandomState",
    "thread_rng",
    "Utc::now",
    "Local::now",
];

/// Returns the line number and the identifier of each use of something forbidden.
fn impurities(source: &str) -> Vec<(usize, &'static str)> {
    let text = without_tests(&code(source));
    let mut found = Vec::new();
    for (at, line) in text.lines().enumerate() {
        // Paths may contain spaces: `a :: b`.
        let line: String = line.split("::").map(str::trim_end).collect::<Vec<_>>().join("::");
        found.extend(
            FORBIDDEN.iter().filter(|word| contains_word(&line, word)).map(|word| (at + 1, *word)),
        );
    }
    found
}

#[test]
fn pure_sources_know_no_clock_thread_file_or_random_order() {
    let mut breaches = Vec::new();
    for folder in PURE_SOURCES {
        for file in rust_files(&root().join(folder)) {
            // Tests don't have to be pure.
            if file.file_stem().is_some_and(|stem| stem == "tests") {
                continue;
            }
            let source = fs::read_to_string(&file).expect("a source file can be read");
            for (line, word) in impurities(&source) {
                breaches.push(format!("{}:{line}: {word}", file.display()));
            }
        }
    }
    assert!(breaches.is_empty(), "\n{}\n", breaches.join("\n"));
}

#[test]
fn every_pure_source_is_where_it_is_looked_for() {
    for folder in [
        "crates/pure/proto/src",
        "crates/pure/state-machine/src",
        "crates/pure/controllers/src",
        "crates/pure/aggregation/src",
    ] {
        assert!(!rust_files(&root().join(folder)).is_empty(), "{folder} holds no source");
    }
    let core = ["crates/storage/raft-driver/src/core", "crates/storage/raft-driver/src/core.rs"]
        .map(|path| rust_files(&root().join(path)).len());
    assert!(core.iter().sum::<usize>() > 0, "driver's core is not where this test looks for it");
}

#[test]
fn each_impurity_is_seen_and_comments_strings_and_tests_are_not() {
    for (source, expected) in [
        ("let now = Instant::now();", vec![(1, "Instant::now")]),
        ("use std::time::SystemTime;", vec![(1, "SystemTime")]),
        (
            "fn a() {\n    std::thread::spawn(|| ());\n}",
            vec![(2, "thread::spawn"), (2, "std::thread")],
        ),
        ("use std::collections::{BTreeMap, HashMap};", vec![(1, "HashMap")]),
        ("use std::collections::HashSet as Set;", vec![(1, "HashSet")]),
        ("let n = rand::thread_rng();", vec![(1, "thread_rng")]),
        ("let t = Instant ::now();", vec![(1, "Instant::now")]),
        ("/* a /* b */ c */ use std::fs;", vec![(1, "std::fs")]),
        (
            "let quote = '\"'; let now = SystemTime::now(); let other = '\"';",
            vec![(1, "SystemTime")],
        ),
        ("let r = r#\"a \" b\"#; HashMap::new();", vec![(1, "HashMap")]),
        (
            "#[cfg(test)]\nmod tests {\n    use std::fs;\n}\nuse std::net::TcpStream;",
            vec![(5, "std::net")],
        ),
        ("#[cfg(test)]\nuse std::collections::HashMap;\nuse std::env;", vec![(3, "std::env")]),
    ] {
        assert_eq!(impurities(source), expected, "{source}");
    }
    for clean in [
        "// Instant::now, SystemTime\n/// HashMap\nlet a = 1;",
        "/* thread::spawn */ let a = 1;",
        "let why = \"no SystemTime here \\\" HashMap\";",
        "let why = r#\"thread_rng \" HashSet\"#;",
        "#[cfg(test)]\nmod tests {\n    fn a() { let m = HashMap::new(); }\n    use std::fs;\n\
         }\nlet b = 2;",
        "struct MyHashMapLike; fn instant_now() {}",
        "let life: &'static str = a; let c = 'x';",
    ] {
        assert_eq!(impurities(clean), vec![], "{clean}");
    }
}
