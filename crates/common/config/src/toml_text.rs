//! Parses TOML from outside.
//!
//! The crate `toml` limits dotted keys and brackets separately, so together they reach thousands of
//! levels. Converting or dropping such a tree overflows the stack. So this module counts all levels
//! before a tree exists.

use serde::Deserialize;
use toml::de::{DeTable, DeValue, Deserializer};
use toml::{Spanned, Table};
use toml_parser::parser::{Event, EventKind, RecursionGuard, parse_document};
use toml_parser::{Expected, ParseError, Source};

/// Tables and lists around a value.
pub const DEPTH_MAX: usize = 64;

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TomlError {
    #[error("line {line}: {cause}")]
    Invalid { line: usize, cause: String },
    #[error("line {line}: tables and lists are nested more than {DEPTH_MAX} levels deep")]
    TooDeep { line: usize },
}

/// Says by its keys whether a value is meant as text. The items of a list have the list's keys.
pub type IsText<'a> = &'a dyn Fn(&[String]) -> bool;

/// Dates and times become the text that the file has. Where a value `is_text`, so do the numbers
/// that a conversion would change, such as `3.10` and `0o22`.
pub fn parse(text: &str, is_text: IsText<'_>) -> Result<Table, TomlError> {
    check_structure(text)?;
    let invalid = |error: toml::de::Error| TomlError::Invalid {
        line: line_at(text, error.span().map_or(0, |span| span.start)),
        cause: error.message().to_owned(),
    };
    let mut root = DeTable::parse(text).map_err(invalid)?;
    Spellings { text, is_text, keys: Vec::new() }.keep_in_table(root.get_mut());
    Table::deserialize(Deserializer::from(root)).map_err(invalid)
}

fn line_at(text: &str, offset: usize) -> usize {
    text.bytes().take(offset).filter(|byte| *byte == b'\n').count() + 1
}

/// It also refuses wrong syntax, because `toml` builds a tree from such a file before it fails.
fn check_structure(text: &str) -> Result<(), TomlError> {
    let tokens = Source::new(text).lex().into_vec();
    let mut events: Vec<Event> = Vec::new();
    let mut mistake: Option<ParseError> = None;
    let mut guard = RecursionGuard::new(&mut events, DEPTH_MAX as u32 + 1);
    parse_document(&tokens, &mut guard, &mut mistake);
    let mut depth = Depth::default();
    if let Some(event) = events.iter().find(|event| depth.after(event.kind()) > DEPTH_MAX) {
        return Err(TomlError::TooDeep { line: line_at(text, event.span().start()) });
    }
    mistake.map_or(Ok(()), |mistake| Err(describe(text, &mistake)))
}

fn describe(text: &str, mistake: &ParseError) -> TomlError {
    let name = |expected: &Expected| match expected {
        Expected::Literal("\n") => Some("a new line".to_owned()),
        Expected::Literal(literal) => Some(format!("`{literal}`")),
        Expected::Description(description) => Some((*description).to_owned()),
        _ => None,
    };
    let expected: Vec<String> = mistake.expected().into_iter().flatten().filter_map(name).collect();
    let mut cause = mistake.description().to_owned();
    if !expected.is_empty() {
        cause = format!("{cause}, expected {}", expected.join(" or "));
    }
    let offset = mistake.unexpected().or(mistake.context()).map_or(0, |span| span.start());
    TomlError::Invalid { line: line_at(text, offset), cause }
}

/// Follows the events of the parser, and counts the tables and lists around each.
#[derive(Default)]
struct Depth {
    now: usize,
    /// Below the last `[section]`.
    in_section: usize,
    /// Directly inside each open bracket.
    in_brackets: Vec<usize>,
}

impl Depth {
    fn after(&mut self, event: EventKind) -> usize {
        match event {
            EventKind::StdTableOpen => self.now = 1,
            EventKind::ArrayTableOpen => self.now = 2,
            EventKind::StdTableClose | EventKind::ArrayTableClose => self.in_section = self.now,
            EventKind::KeySep => self.now += 1,
            EventKind::InlineTableOpen | EventKind::ArrayOpen => {
                self.now += 1;
                self.in_brackets.push(self.now);
            }
            EventKind::InlineTableClose | EventKind::ArrayClose => {
                self.in_brackets.pop();
                self.end_value();
            }
            EventKind::Scalar => self.end_value(),
            _ => {}
        }
        self.now
    }

    fn end_value(&mut self) {
        self.now = self.in_brackets.last().copied().unwrap_or(self.in_section);
    }
}

/// Replaces values with their spelling in the file.
struct Spellings<'a> {
    text: &'a str,
    is_text: IsText<'a>,
    keys: Vec<String>,
}

impl<'a> Spellings<'a> {
    fn keep_in_table(&mut self, table: &mut DeTable<'a>) {
        for (key, value) in table.iter_mut() {
            self.keys.push(key.get_ref().to_string());
            self.keep(value);
            self.keys.pop();
        }
    }

    fn keep(&mut self, value: &mut Spanned<DeValue<'a>>) {
        let is_kept = match value.get_mut() {
            DeValue::Table(table) => return self.keep_in_table(table),
            DeValue::Array(items) => return items.iter_mut().for_each(|item| self.keep(item)),
            DeValue::Datetime(_) => true,
            DeValue::Float(_) => (self.is_text)(&self.keys),
            DeValue::Integer(number) => number.radix() != 10 && (self.is_text)(&self.keys),
            DeValue::String(_) | DeValue::Boolean(_) => false,
        };
        if let Some(spelling) = self.text.get(value.span()).filter(|_| is_kept) {
            *value.get_mut() = DeValue::String(spelling.into());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn error(text: &str) -> TomlError {
        parse(text, &|_| false).expect_err("it is wrong")
    }

    #[test]
    fn keys_sections_and_brackets_count_together() {
        let key = |parts: usize| vec!["a"; parts].join(".");
        let nested = |open: &str, close: &str, levels| {
            format!("x = {}1{}", open.repeat(levels), close.repeat(levels))
        };
        for text in [
            nested(&format!("{{{} = ", key(40)), "}", 40),
            nested(&format!("{{{} =\n", key(40)), "}", 40),
            nested(&format!("{{b = 1, {} = [1, ", key(8)), "]}", 8),
            nested(&format!("{{{} = ", key(79)), "", 79),
            nested("[", "]", 100_000),
            format!("[{0}]\nb = 1\n{0} = 1", key(40)),
            format!("[[{0}]]\n{0} = 1", key(40)),
        ] {
            assert!(matches!(error(&text), TomlError::TooDeep { .. }), "{text:.80}");
        }
        let wide: String = (0..500).map(|at| format!("k{at}.a = [{{a.b = 1.5}}, []]\n")).collect();
        for text in [wide, nested("[", "]", DEPTH_MAX)] {
            assert!(parse(&text, &|_| false).is_ok(), "{text:.80}");
        }
    }

    #[test]
    fn a_mistake_at_the_start_of_a_line_has_that_line() {
        for third in ["a = 3", "= 3", "c = [1 2]", "c"] {
            let found = error(&format!("a = 1\r\nb = 2\r\n{third}\r\nd = 4"));
            assert!(matches!(found, TomlError::Invalid { line: 3, .. }), "{found}");
        }
    }
}
