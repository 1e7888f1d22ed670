//! Some calls of grpcio's client can panic when the server dies. `raftgrid-grpc` has replacements.

use std::fs;

use crate::source::{code, crates, rust_files};

/// Returns the calls of `source` that can panic.
fn panicking_calls(source: &str) -> Vec<&'static str> {
    let code = code(source);
    let mut calls = vec![".duplex_streaming("];
    // Servers register their handlers with a method of the same name.
    let registers_handlers = code.contains("Handlers") || code.contains("Router");
    if !registers_handlers {
        calls.push(".client_streaming(");
    }
    calls.retain(|call| code.contains(call));
    calls
}

#[test]
fn streams_of_requests_are_opened_with_our_sink() {
    let folders = crates().into_iter().flat_map(|it| [it.join("src"), it.join("tests")]);
    for file in folders.flat_map(|folder| rust_files(&folder)) {
        let source = fs::read_to_string(&file).expect("a source file can be read");
        let calls = panicking_calls(&source);
        let expected = if file.ends_with("grpc/src/sink.rs") { 2 } else { 0 };
        assert_eq!(calls.len(), expected, "{}: use OpenStream for {calls:?}", file.display());
    }
}
