//! Merges the sources of settings, and parses the result into the struct of a program.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::Deref;
use std::path::Path;

use structopt::clap::ArgMatches;

use crate::error::SettingsError;
use crate::file;
use crate::keys::{Key, Program, keys};

const VARIABLE_PREFIX: &str = "RAFTGRID_";
/// Least similarity of two keys for one to be suggested instead of the other: 0 is none, 1 is
/// equal.
const SUGGESTION_MIN: f64 = 0.6;

#[derive(Clone, Debug, PartialEq, Eq)]
enum Source {
    Unset,
    Default,
    File(String),
    Environment(String),
    Flag,
}

impl fmt::Display for Source {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Source::Unset => out.write_str("not set"),
            Source::Default => out.write_str("default"),
            Source::File(path) => write!(out, "file {path}"),
            Source::Environment(name) => write!(out, "environment {name}"),
            Source::Flag => out.write_str("flag"),
        }
    }
}

/// Where the value of a setting came from. [`origin!`](crate::origin) returns it.
#[derive(Clone, Debug)]
pub struct Origin {
    /// The name by which the source calls the key: its own, or one of its aliases.
    key: String,
    flag: &'static str,
    text: String,
    /// `Some` if a file has the value as a list.
    items: Option<Vec<String>>,
    source: Source,
}

impl Origin {
    /// Whether the value comes from a file, the environment or a flag, and not from the default.
    pub fn is_given(&self) -> bool {
        !matches!(self.source, Source::Unset | Source::Default)
    }

    /// Returns the value as it was written; "" if it is not set.
    pub fn text(&self) -> &str {
        &self.text
    }

    /// Returns the flag, with `--`.
    fn flag(&self) -> String {
        format!("--{}", self.flag)
    }

    /// Returns an error that says why the value cannot be used.
    pub fn invalid(&self, cause: impl fmt::Display) -> SettingsError {
        let key = self.key.clone();
        let value = self.text.clone();
        let origin = self.source.to_string();
        SettingsError::BadValue { key, value, origin, cause: cause.to_string() }
    }
}

/// Returns the [`Origin`] of a field of [`Settings`]: `origin!(settings.log.log_level)`.
#[macro_export]
macro_rules! origin {
    ($settings:ident $(. $field:ident)+) => {{
        // A misspelt field must not compile.
        let _ = &$settings$(.$field)+;
        $settings.origin_of_path(&[$(stringify!($field)),+])
    }};
}

/// The struct `T` of settings, with the origin of each value.
#[derive(Debug)]
pub struct Settings<T> {
    values: T,
    /// By the name of the field.
    origins: BTreeMap<String, Origin>,
}

impl<T> Deref for Settings<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.values
    }
}

impl<T> Settings<T> {
    /// Returns the keys that a file, the environment or a flag has set.
    pub fn given_keys(&self) -> impl Iterator<Item = &str> {
        self.origins.values().filter(|origin| origin.is_given()).map(|origin| origin.key.as_str())
    }

    /// Whether a key in this section of the file is given, by any source, and is not empty.
    pub fn is_section_given(&self, section: &str) -> bool {
        let is_inside =
            |origin: &Origin| origin.key.split_once('.').is_some_and(|(first, _)| first == section);
        self.origins
            .values()
            .any(|origin| is_inside(origin) && origin.is_given() && !origin.text.is_empty())
    }

    /// Use [`origin!`](crate::origin), which checks the path.
    #[doc(hidden)]
    pub fn origin_of_path(&self, path: &[&str]) -> &Origin {
        path.last()
            .and_then(|field| self.origins.get(*field))
            .expect("each setting is named like its field")
    }
}

impl<P: Program> Settings<P> {
    /// Loads the settings without a command line or an environment. `given` are pairs of key and
    /// value, which count as flags.
    ///
    /// # Panics
    ///
    /// If the program lacks a key of `given`.
    pub fn load(file: Option<&Path>, given: &[(&str, &str)]) -> Result<Self, SettingsError> {
        Merged::new(keys::<P>(), file, [], given.iter().copied())?.parse()
    }

    /// Loads the settings from a file alone. `defaults` are pairs of key and value, which replace
    /// the defaults of the program.
    pub fn load_with_defaults(
        file: Option<&Path>,
        defaults: &[(&str, &str)],
    ) -> Result<Self, SettingsError> {
        let mut merged = Merged::new(keys::<P>(), file, [], [])?;
        for (key, origin) in merged.0.iter_mut().filter(|(_, origin)| !origin.is_given()) {
            if let Some(&(_, text)) = defaults.iter().find(|(name, _)| *name == key.name) {
                text.clone_into(&mut origin.text);
                origin.source = Source::Default;
            }
        }
        merged.parse()
    }
}

/// Each setting with the text of its strongest source.
pub(crate) struct Merged(Vec<(Key, Origin)>);

impl Merged {
    /// `environment` has pairs of name and value, `flags` pairs of key and value.
    pub(crate) fn new<'a>(
        keys: Vec<Key>,
        file: Option<&Path>,
        environment: impl IntoIterator<Item = (String, String)>,
        flags: impl IntoIterator<Item = (&'a str, &'a str)>,
    ) -> Result<Self, SettingsError> {
        let origin = |key: &Key, name: &str, text: &str, source| Origin {
            key: name.to_owned(),
            flag: key.flag,
            text: text.to_owned(),
            items: None,
            source,
        };
        let default = |key: &Key| match key.default {
            Some(text) => origin(key, &key.name, text, Source::Default),
            None => origin(key, &key.name, "", Source::Unset),
        };
        let mut origins: Vec<Origin> = keys.iter().map(default).collect();
        if let Some(path) = file {
            for file::Entry { name, text, items } in file::read(path)? {
                let at = keys
                    .iter()
                    .position(|key| key.name == name || key.aliases.contains(&name.as_str()));
                let at = at.ok_or_else(|| unknown(path, &name, &keys))?;
                let source = Source::File(path.display().to_string());
                origins[at] = Origin { items, ..origin(&keys[at], &name, &text, source) };
            }
        }
        for (name, text) in environment {
            // Ignore empty variables: this is how a shell unsets one for a single command.
            let Some(rest) = name.strip_prefix(VARIABLE_PREFIX).filter(|_| !text.is_empty()) else {
                continue;
            };
            if let Some(at) =
                keys.iter().position(|key| key.name.replace('.', "_").eq_ignore_ascii_case(rest))
            {
                origins[at] = origin(&keys[at], &keys[at].name, &text, Source::Environment(name));
            }
        }
        for (name, text) in flags {
            let at = keys
                .iter()
                .position(|key| key.name == name)
                .expect("flags are named by keys of this program");
            origins[at] = origin(&keys[at], name, text, Source::Flag);
        }
        Ok(Self(keys.into_iter().zip(origins).collect()))
    }

    /// Returns every value with its source, for `--print-config`.
    pub(crate) fn print(&self) -> String {
        let set = self.0.iter().filter(|(_, origin)| origin.source != Source::Unset);
        let mut lines: Vec<String> = set
            .map(|(key, Origin { text, source, .. })| {
                format!("{} = {text:?}  # {source}", key.name)
            })
            .collect();
        lines.sort();
        lines.join("\n")
    }

    /// Checks each value, and lets structopt fill the struct as if all came from a command line.
    pub(crate) fn parse<P: Program>(self) -> Result<Settings<P>, SettingsError> {
        let mut matches = ArgMatches::default();
        for (key, origin) in &self.0 {
            for value in checked_values(key, origin)? {
                matches.args.entry(key.arg).or_default().vals.push(value.into());
            }
        }
        let origins = self.0.into_iter().map(|(key, origin)| (key.field(), origin)).collect();
        Ok(Settings { values: P::from_clap(&matches), origins })
    }
}

/// Returns the items of a list, or the only value. A switch that is off has none. Neither has an
/// empty text without a default, so that a flag can unset a key of the file.
fn checked_values<'a>(key: &Key, origin: &'a Origin) -> Result<Vec<&'a str>, SettingsError> {
    let text = origin.text();
    if text.is_empty() && key.is_required {
        return Err(SettingsError::Missing { key: key.name.clone(), flag: origin.flag() });
    }
    if key.is_list {
        let items: Vec<&str> = match &origin.items {
            Some(items) if key.has_pairs() => items.iter().map(String::as_str).collect(),
            _ => text.split(',').collect(),
        };
        let items = items.into_iter().map(str::trim).filter(|item| !item.is_empty());
        let checked = |item| {
            (key.validator)(item)
                .map(|()| item)
                .map_err(|cause| origin.invalid(format!("`{item}`: {cause}")))
        };
        return items.map(checked).collect();
    }
    if let Some([first, _, ..]) = origin.items.as_deref() {
        return Err(origin.invalid(format!("expected one value, such as {first:?}, not a list")));
    }
    if (text.is_empty() && key.default.is_none()) || (text == "false" && key.value_name.is_none()) {
        return Ok(Vec::new());
    }
    (key.validator)(text).map_err(|cause| origin.invalid(cause))?;
    Ok(vec![text])
}

fn unknown(path: &Path, name: &str, keys: &[Key]) -> SettingsError {
    let names: Vec<&str> = keys.iter().map(|key| key.name.as_str()).collect();
    let nearest = names
        .iter()
        .map(|known| (strsim::jaro_winkler(known, name), known))
        .filter(|(likeness, _)| *likeness >= SUGGESTION_MIN)
        .max_by(|a, b| a.0.total_cmp(&b.0));
    let hint = match nearest {
        Some((_, nearest)) => format!("did you mean `{nearest}`?"),
        None => format!("known keys are {}", names.join(", ")),
    };
    SettingsError::UnknownKey { path: path.display().to_string(), key: name.to_owned(), hint }
}
