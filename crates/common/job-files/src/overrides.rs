//! `--set KEY=VALUE`: replaces a key of a job file.

use raftgrid_config::toml_text::{self, DEPTH_MAX, TomlError};
use toml::de::DeValue;
use toml::{Table, Value};

use crate::error::{Error, Result};
use crate::keys;

/// Characters of a setting that an error repeats.
const SHOWN_CHARS_MAX: usize = 200;
const HINT: &str = "--set matmul.n=256";

/// Sets `a.b=value`.
pub(crate) fn set(table: &mut Table, setting: &str) -> Result<()> {
    set_key(table, setting).map_err(|error| Error {
        cause: format!("--set {setting:.SHOWN_CHARS_MAX$}: {}", error.cause),
        ..error
    })
}

fn set_key(table: &mut Table, setting: &str) -> Result<()> {
    let (key, text) = setting.split_once('=').ok_or_else(|| Error::new("there is no `=`", HINT))?;
    let parts = key.split('.').take(DEPTH_MAX + 1);
    let path: Vec<String> = parts.map(|part| part.trim().to_owned()).collect();
    let (last, sections) = path.split_last().expect("a split has at least one part");
    if last.is_empty() {
        return Err(Error::new("there is no key", HINT));
    }
    let value = value_at(&path, text)?;
    if path.len() + depth(&value) > DEPTH_MAX {
        return Err(too_deep());
    }
    let mut at = table;
    for part in sections {
        let inner = at.entry(part.clone()).or_insert_with(|| Value::Table(Table::new()));
        let no_section = || Error::new(format!("`{part}` is not a section"), HINT);
        at = inner.as_table_mut().ok_or_else(no_section)?;
    }
    at.insert(last.clone(), value);
    Ok(())
}

fn too_deep() -> Error {
    Error::new(format!("it is nested more than {DEPTH_MAX} levels deep"), HINT)
}

/// The parser has limited the depth of `value`.
fn depth(value: &Value) -> usize {
    match value {
        Value::Array(items) => 1 + items.iter().map(depth).max().unwrap_or(0),
        Value::Table(table) => 1 + table.values().map(depth).max().unwrap_or(0),
        _ => 0,
    }
}

/// The value is TOML, a flag or number of Python, or else text. Variables, constraints and labels
/// are always text.
fn value_at(path: &[String], text: &str) -> Result<Value> {
    let within = keys::within_step(path);
    let is_in_text_table = matches!(within, [_, table, _] if keys::TEXT_TABLES.contains(&&**table));
    let parsed = match as_toml(path, text) {
        Err(TomlError::TooDeep { .. }) if !is_in_text_table => return Err(too_deep()),
        parsed => parsed.ok().flatten(),
    };
    if is_in_text_table {
        return Ok(parsed.filter(Value::is_str).unwrap_or_else(|| text.into()));
    }
    if let Some(value) = parsed.or_else(|| as_python(text.trim())) {
        return Ok(value);
    }
    // Other keys have a type, which refuses text in the place of a list.
    if within.first().is_some_and(|it| it == "sweep")
        || within.get(1).is_some_and(|it| it == "config")
    {
        check_plain_text(text.trim())?;
    }
    Ok(text.into())
}

/// Returns `None` if more follows the value, as in `1#2`.
fn as_toml(path: &[String], text: &str) -> std::result::Result<Option<Value>, TomlError> {
    let is_text = |below: &[String]| keys::is_text(&[path, &below[1..]].concat());
    let mut document = toml_text::parse(&format!("value = {text}"), &is_text)?;
    Ok(document.remove("value").filter(|_| DeValue::parse(text.trim()).is_ok()))
}

/// Reads `True`, `False`, and numbers such as `.5` and `1.e-3`.
fn as_python(text: &str) -> Option<Value> {
    let flag = text.to_lowercase().parse::<bool>().ok().map(Value::Boolean);
    flag.or_else(|| text.parse().ok().filter(|_| text.contains('.')).map(Value::Float))
}

/// Refuses text that is meant as another value. A script would take `"None"` for true.
fn check_plain_text(text: &str) -> Result<()> {
    if ["None", "null", "NULL"].contains(&text) {
        let hint = format!("false, or a job without the key; for text, '\"{text}\"'");
        return Err(Error::new(format!("a job file has no value {text}"), hint));
    }
    let is_in = |(open, close): (char, char)| text.starts_with(open) && text.ends_with(close);
    if [('[', ']'), ('{', '}'), ('(', ')')].into_iter().any(is_in) {
        let hint = "'[0.5, true, \"a\"]' or '{ a = 1 }'; for text, '\"[text]\"'";
        return Err(Error::new("it is no list or table of TOML", hint));
    }
    Ok(())
}
