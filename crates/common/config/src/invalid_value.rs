//! The error of a value that can't be read.

use std::fmt;

/// Text that isn't what its place needs. Prints as `invalid duration "x" (example: 90s)`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InvalidValue {
    kind: &'static str,
    text: String,
    example: &'static str,
}

impl InvalidValue {
    /// `kind` is a noun, such as `duration`; `example` is a text that is one.
    pub fn new(kind: &'static str, text: &str, example: &'static str) -> Self {
        Self { kind, text: text.to_owned(), example }
    }

    /// The same with the flag or key: `invalid duration "x" for --timeout (example: 90s)`.
    pub fn named(&self, name: impl fmt::Display) -> String {
        let Self { kind, text, example } = self;
        format!("invalid {kind} \"{text}\" for {name} (example: {example})")
    }
}

impl fmt::Display for InvalidValue {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { kind, text, example } = self;
        write!(out, "invalid {kind} \"{text}\" (example: {example})")
    }
}

impl std::error::Error for InvalidValue {}
