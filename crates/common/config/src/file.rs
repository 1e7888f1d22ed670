//! Reads a settings file: TOML, or JSON if its name ends in `.json`.

use std::path::Path;

use serde_json::Value;

use crate::error::SettingsError;

/// Returns the keys, with dots for their sections, and their values as text.
pub(crate) fn read(path: &Path) -> Result<Vec<(String, String)>, SettingsError> {
    let shown = path.display().to_string();
    let text = std::fs::read_to_string(path).map_err(|error| SettingsError::Unreadable {
        path: shown.clone(),
        cause: error.to_string(),
    })?;
    let unparsable = |cause: String| SettingsError::Unparsable {
        path: shown.clone(),
        cause: cause.split_whitespace().collect::<Vec<_>>().join(" "),
    };
    let value: Value = if path.extension().is_some_and(|ending| ending == "json") {
        serde_json::from_str(&text).map_err(|error| unparsable(error.to_string()))?
    } else {
        let table: toml::Table =
            toml::from_str(&text).map_err(|error| unparsable(error.to_string()))?;
        serde_json::to_value(table).map_err(|error| unparsable(error.to_string()))?
    };
    let mut flat = Vec::new();
    flatten("", &value, &mut flat);
    Ok(flat)
}

fn flatten(prefix: &str, value: &Value, flat: &mut Vec<(String, String)>) {
    match value {
        Value::Object(fields) => {
            for (name, value) in fields {
                let key = if prefix.is_empty() { name.clone() } else { format!("{prefix}.{name}") };
                flatten(&key, value, flat);
            }
        }
        Value::Null => {}
        value => flat.push((prefix.to_owned(), plain(value))),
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
