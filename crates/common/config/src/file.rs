//! Reads a settings file: TOML, or JSON if its name ends in `.json`.

use std::path::Path;

use serde_json::Value;

use crate::error::SettingsError;
use crate::{text_file, toml_text};

/// Bytes of a settings file.
const FILE_BYTES_MAX: usize = 1 << 20;

/// A key of the file.
pub(crate) struct Entry {
    /// With dots for its sections.
    pub name: String,
    /// The items of a list are separated by commas.
    pub text: String,
    /// `None` if the value is no list.
    pub items: Option<Vec<String>>,
}

pub(crate) fn read(path: &Path) -> Result<Vec<Entry>, SettingsError> {
    let shown = path.display().to_string();
    let text = text_file::read(path, FILE_BYTES_MAX).map_err(|error| {
        SettingsError::Unreadable { path: shown.clone(), cause: error.to_string() }
    })?;
    let unparsable = |cause: String| SettingsError::Unparsable {
        path: shown.clone(),
        cause: cause.split_whitespace().collect::<Vec<_>>().join(" "),
    };
    let is_json = path.extension().is_some_and(|ending| ending.eq_ignore_ascii_case("json"));
    let value: Value = if is_json {
        // serde_json limits the depth itself.
        serde_json::from_str(&text).map_err(|error| unparsable(error.to_string()))?
    } else {
        let table =
            toml_text::parse(&text, &|_| true).map_err(|error| unparsable(error.to_string()))?;
        serde_json::to_value(table).map_err(|error| unparsable(error.to_string()))?
    };
    let mut flat = Vec::new();
    flatten("", &value, &mut flat);
    Ok(flat)
}

fn flatten(prefix: &str, value: &Value, flat: &mut Vec<Entry>) {
    match value {
        Value::Object(fields) => {
            for (name, value) in fields {
                let key = if prefix.is_empty() { name.clone() } else { format!("{prefix}.{name}") };
                flatten(&key, value, flat);
            }
        }
        Value::Null => {}
        value => flat.push(Entry {
            name: prefix.to_owned(),
            text: plain(value),
            items: value.as_array().map(|items| items.iter().map(plain).collect()),
        }),
    }
}

/// Returns the value as text; the items of a list are separated by commas.
fn plain(value: &Value) -> String {
    match value {
        Value::String(text) => text.clone(),
        Value::Array(items) => items.iter().map(plain).collect::<Vec<_>>().join(","),
        other => other.to_string(),
    }
}
