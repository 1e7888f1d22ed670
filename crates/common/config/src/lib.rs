//! Settings of a program. They come from a file (TOML, or JSON if its name ends in `.json`), then
//! from the environment, then from flags; later sources take precedence. Every value remembers its
//! source, and an unknown key is an error that names the nearest known one.
//!
//! Only the binaries use this crate. It does not interpret the values.

pub mod bootstrap;
pub mod duration;
pub mod generated_docs;
mod invalid_value;
pub mod logging;
pub mod paths;
pub mod program;
pub mod size;
pub mod usage;

pub use invalid_value::InvalidValue;

use std::collections::BTreeMap;
use std::fmt::{self, Write as _};
use std::path::Path;
use std::str::FromStr;

/// Least similarity of two keys for one to be suggested instead of the other: 0 is none, 1 is
/// equal.
const SUGGESTION_MIN: f64 = 0.6;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Source {
    /// The program's default.
    Default,
    File(String),
    Environment(String),
    /// A flag on the command line.
    Flag,
}

impl fmt::Display for Source {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Source::Default => out.write_str("default"),
            Source::File(path) => write!(out, "file {path}"),
            Source::Environment(name) => write!(out, "environment {name}"),
            Source::Flag => out.write_str("flag"),
        }
    }
}

/// A setting of the program.
#[derive(Clone, Copy, Debug)]
pub struct Key {
    /// Its name, with dots for the nesting in the file: `raft.election_timeout_ms`.
    pub name: &'static str,
    /// The default value; "" means none.
    pub default: &'static str,
    /// Older names of the key, which the files of existing clusters may contain.
    pub aliases: &'static [&'static str],
}

impl Key {
    /// The name with `_` for `.` and `-`, as in variables and flags.
    fn variable(&self) -> String {
        self.name.replace(['.', '-'], "_")
    }
}

/// An error in the settings. Each message is one line with the cause and the next step.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum SettingsError {
    /// The file cannot be read.
    #[error("failed to read {path}: {cause}; check the path given to --config")]
    Unreadable {
        path: String,
        /// The operating system's error.
        cause: String,
    },
    /// The file is not valid TOML or JSON.
    #[error("failed to parse {path}: {cause}")]
    Unparsable {
        path: String,
        /// The parser's message, on one line.
        cause: String,
    },
    /// The program has no such key.
    #[error("failed to use {path}: unknown key `{key}`{hint}")]
    UnknownKey {
        path: String,
        key: String,
        /// "; did you mean …" or "; known keys are …".
        hint: String,
    },
    /// The value cannot be used for this key.
    #[error("failed to use `{key}` = `{value}` ({origin}): {cause}")]
    BadValue {
        key: String,
        value: String,
        /// The value's source.
        origin: String,
        cause: String,
    },
    /// A required key is not set.
    #[error("failed to start: `{key}` is not set; give --{flag} or put `{key}` into the file of --config")]
    Missing {
        key: String,
        /// The flag that sets the key, without `--`.
        flag: String,
    },
}

#[derive(Clone, Debug)]
struct Value {
    text: String,
    source: Source,
    /// The name by which the source calls the key: its own, or one of its aliases.
    name: String,
}

impl Value {
    fn new(name: &str, text: impl Into<String>, source: Source) -> Self {
        Self { text: text.into(), source, name: name.to_owned() }
    }
}

/// The effective settings.
#[derive(Clone, Debug, Default)]
pub struct Settings {
    values: BTreeMap<&'static str, Value>,
}

impl Settings {
    /// Loads the settings from all sources.
    ///
    /// `environment` yields (name, value) pairs. The variable of a key is `prefix` and the key in
    /// upper case, with `_` for `.` and `-`. `flags` are (key, value) pairs from the command line.
    pub fn load(
        keys: &'static [Key],
        file: Option<&Path>,
        prefix: &str,
        environment: impl Iterator<Item = (String, String)>,
        flags: &[(&'static str, Option<String>)],
    ) -> Result<Self, SettingsError> {
        let mut values = BTreeMap::new();
        for key in keys.iter().filter(|key| !key.default.is_empty()) {
            values.insert(key.name, Value::new(key.name, key.default, Source::Default));
        }
        if let Some(path) = file {
            for (name, value) in read_file(path)? {
                let key = find(keys, &name).ok_or_else(|| unknown(path, &name, keys))?;
                values.insert(key.name, Value::new(&name, value, Source::File(path.display().to_string())));
            }
        }
        for (name, value) in environment {
            // Ignore empty variables: this is how a shell unsets one for a single command.
            let Some(rest) = name.strip_prefix(prefix).filter(|_| !value.is_empty()) else { continue };
            let wanted = rest.to_lowercase();
            if let Some(key) = keys.iter().find(|key| key.variable() == wanted) {
                values.insert(key.name, Value::new(key.name, value, Source::Environment(name)));
            }
        }
        for (name, value) in flags {
            let key = find(keys, name).expect("flags are named by keys of this program");
            if let Some(value) = value {
                values.insert(key.name, Value::new(key.name, value, Source::Flag));
            }
        }
        Ok(Self { values })
    }

    /// Returns the value as text.
    pub fn get(&self, key: &str) -> Option<&str> {
        self.values.get(key).map(|value| value.text.as_str())
    }

    /// Whether the value comes from a file, the environment or a flag, and not from the default.
    pub fn given(&self, key: &str) -> bool {
        self.values.get(key).is_some_and(|value| value.source != Source::Default)
    }

    /// Returns the parsed value, or `None` if it is not set.
    pub fn parse<T: FromStr>(&self, key: &str) -> Result<Option<T>, SettingsError>
    where
        T::Err: fmt::Display,
    {
        let Some(value) = self.get(key) else { return Ok(None) };
        value.parse().map(Some).map_err(|cause: T::Err| self.bad(key, cause))
    }

    /// Returns the parsed value. If it is not set, the error names `flag`.
    pub fn need<T: FromStr>(&self, key: &str, flag: &str) -> Result<T, SettingsError>
    where
        T::Err: fmt::Display,
    {
        self.parse(key)?.ok_or_else(|| SettingsError::Missing { key: key.to_owned(), flag: flag.to_owned() })
    }

    /// The value as a [duration](crate::duration), in milliseconds.
    pub fn duration_ms(&self, key: &str) -> Result<Option<u64>, SettingsError> {
        self.get(key).map(|value| duration::parse_ms(value).map_err(|error| self.bad(key, error))).transpose()
    }

    /// The value as a [size](crate::size), in bytes.
    pub fn bytes(&self, key: &str) -> Result<Option<u64>, SettingsError> {
        self.get(key).map(|value| size::parse(value).map_err(|error| self.bad(key, error))).transpose()
    }

    /// The items of a list that is separated by commas.
    pub fn list(&self, key: &str) -> Vec<&str> {
        let items = self.get(key).unwrap_or_default().split(',').map(str::trim);
        items.filter(|item| !item.is_empty()).collect()
    }

    /// The items of a list of KEY=VALUE.
    pub fn pairs(&self, key: &str) -> Result<Vec<(&str, &str)>, SettingsError> {
        let mut pairs = Vec::new();
        for item in self.list(key) {
            match item.split_once('=') {
                Some((name, value)) if !name.is_empty() => pairs.push((name, value)),
                _ => return Err(self.bad(key, format!("`{item}` is not KEY=VALUE"))),
            }
        }
        Ok(pairs)
    }

    /// Returns an error that says why the value of `key` cannot be used. It calls the key as its
    /// source does.
    pub fn bad(&self, key: &str, cause: impl fmt::Display) -> SettingsError {
        let (key, value, origin) = match self.values.get(key) {
            Some(value) => (value.name.clone(), value.text.clone(), value.source.to_string()),
            None => (key.to_owned(), String::new(), "not set".to_owned()),
        };
        SettingsError::BadValue { key, value, origin, cause: cause.to_string() }
    }

    /// Returns every value with its source, for `--print-config`.
    pub fn print(&self) -> String {
        let mut out = String::new();
        for (key, Value { text, source, .. }) in &self.values {
            writeln!(out, "{key} = {text:?}  # {source}").expect("writing to a string cannot fail");
        }
        out
    }
}

fn find(keys: &'static [Key], name: &str) -> Option<&'static Key> {
    keys.iter().find(|key| key.name == name || key.aliases.contains(&name))
}

fn unknown(path: &Path, name: &str, keys: &[Key]) -> SettingsError {
    let nearest = keys
        .iter()
        .map(|key| (strsim::jaro_winkler(key.name, name), key.name))
        .filter(|(likeness, _)| *likeness >= SUGGESTION_MIN)
        .max_by(|a, b| a.0.total_cmp(&b.0));
    let hint = match nearest {
        Some((_, nearest)) => format!("; did you mean `{nearest}`?"),
        None => format!("; known keys are {}", keys.iter().map(|key| key.name).collect::<Vec<_>>().join(", ")),
    };
    SettingsError::UnknownKey { path: path.display().to_string(), key: name.to_owned(), hint }
}

fn read_file(path: &Path) -> Result<Vec<(String, String)>, SettingsError> {
    let shown = path.display().to_string();
    let text = std::fs::read_to_string(path)
        .map_err(|error| SettingsError::Unreadable { path: shown.clone(), cause: error.to_string() })?;
    let unparsable = |cause: String| SettingsError::Unparsable {
        path: shown.clone(),
        cause: cause.split_whitespace().collect::<Vec<_>>().join(" "),
    };
    let value: serde_json::Value = if path.extension().is_some_and(|ending| ending == "json") {
        serde_json::from_str(&text).map_err(|error| unparsable(error.to_string()))?
    } else {
        let table: toml::Table = toml::from_str(&text).map_err(|error| unparsable(error.to_string()))?;
        serde_json::to_value(table).map_err(|error| unparsable(error.to_string()))?
    };
    let mut flat = Vec::new();
    flatten("", &value, &mut flat);
    Ok(flat)
}

fn flatten(prefix: &str, value: &serde_json::Value, flat: &mut Vec<(String, String)>) {
    use serde_json::Value;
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
fn plain(value: &serde_json::Value) -> String {
    match value {
        serde_json::Value::String(text) => text.clone(),
        serde_json::Value::Array(items) => items.iter().map(plain).collect::<Vec<_>>().join(","),
        other => other.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEYS: &[Key] = &[
        Key { name: "node_id", default: "", aliases: &[] },
        Key { name: "preset", default: "lan", aliases: &[] },
        Key { name: "raft.election_timeout", default: "1s", aliases: &[] },
        Key { name: "peers", default: "", aliases: &[] },
    ];

    fn file(name: &str, text: &str) -> (tempfile::TempDir, std::path::PathBuf) {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join(name);
        std::fs::write(&path, text).unwrap();
        (folder, path)
    }

    #[test]
    fn later_sources_take_precedence_and_every_value_names_its_source() {
        let (_folder, path) = file("a.toml", "node_id = 3\npeers = ['a', 'b']\n[raft]\nelection_timeout = '2s'\n");
        let environment =
            [("RAFTGRID_PRESET".to_owned(), "wan".to_owned()), ("RAFTGRID_NODE_ID".to_owned(), "4".to_owned())];
        let flags = [("node_id", Some("5".to_owned())), ("preset", None)];
        let settings = Settings::load(KEYS, Some(&path), "RAFTGRID_", environment.into_iter(), &flags).unwrap();
        assert_eq!(settings.need::<u64>("node_id", "node-id"), Ok(5));
        assert_eq!(settings.get("preset"), Some("wan"));
        assert_eq!(settings.get("peers"), Some("a,b"));
        assert_eq!(settings.duration_ms("raft.election_timeout"), Ok(Some(2_000)));
        let printed = settings.print();
        assert!(printed.contains("node_id = \"5\"  # flag"), "{printed}");
        assert!(printed.contains("preset = \"wan\"  # environment RAFTGRID_PRESET"), "{printed}");
        assert!(printed.contains("a.toml"), "{printed}");
    }

    #[test]
    fn an_empty_variable_counts_as_unset_and_a_default_as_not_given() {
        let environment = [("X_PRESET".to_owned(), String::new()), ("X_NODE_ID".to_owned(), "4".to_owned())];
        let settings = Settings::load(KEYS, None, "X_", environment.into_iter(), &[]).unwrap();
        assert_eq!(settings.get("preset"), Some("lan"));
        assert!(settings.given("node_id") && !settings.given("preset") && !settings.given("peers"));
    }

    #[test]
    fn an_error_calls_a_key_as_the_file_does() {
        const OLD: &[Key] = &[Key { name: "raft_addr", default: "", aliases: &["bind_address"] }];
        let (_folder, path) = file("a.json", r#"{"bind_address": "here"}"#);
        let settings = Settings::load(OLD, Some(&path), "X_", std::iter::empty(), &[]).unwrap();
        let error = settings.bad("raft_addr", "no").to_string();
        assert!(error.contains("`bind_address` = `here`") && error.contains("a.json"), "{error}");
    }

    #[test]
    fn an_unknown_key_names_the_nearest_one() {
        let (_folder, path) = file("a.json", r#"{"node_idd": 1}"#);
        let error = Settings::load(KEYS, Some(&path), "X_", std::iter::empty(), &[]).unwrap_err();
        assert!(error.to_string().contains("unknown key `node_idd`; did you mean `node_id`?"), "{error}");
    }

    #[test]
    fn a_broken_file_or_value_is_one_line() {
        let (_folder, path) = file("a.toml", "node_id = \n");
        let error = Settings::load(KEYS, Some(&path), "X_", std::iter::empty(), &[]).unwrap_err().to_string();
        assert!(error.starts_with("failed to parse") && !error.contains('\n'), "{error}");
        let flags = [("node_id", Some("x".to_owned()))];
        let settings = Settings::load(KEYS, None, "X_", std::iter::empty(), &flags).unwrap();
        let error = settings.need::<u64>("node_id", "node-id").unwrap_err().to_string();
        assert!(error.contains("`node_id` = `x` (flag)"), "{error}");
        let empty = Settings::load(KEYS, None, "X_", std::iter::empty(), &[]).unwrap();
        assert!(empty.need::<u64>("node_id", "node-id").unwrap_err().to_string().contains("--node-id"));
    }

    #[test]
    fn durations_and_sizes_have_units_and_a_wrong_one_names_its_key() {
        let flags = [("raft.election_timeout", Some("2".to_owned())), ("peers", Some("64KiB".to_owned()))];
        let settings = Settings::load(KEYS, None, "X_", std::iter::empty(), &flags).unwrap();
        assert_eq!(settings.duration_ms("raft.election_timeout"), Ok(Some(2_000)));
        assert_eq!(settings.bytes("peers"), Ok(Some(64 << 10)));
        assert_eq!(settings.duration_ms("node_id"), Ok(None));
        let error = settings.duration_ms("peers").unwrap_err().to_string();
        assert!(error.contains("`peers` = `64KiB` (flag): invalid duration \"64KiB\" (example: 90s)"), "{error}");
    }
}
