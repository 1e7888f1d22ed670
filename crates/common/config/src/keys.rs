//! Describes each setting of a program, from the definition that structopt derives from its struct.
//! The fields of that definition are undocumented, but clap 2 no longer changes.

use std::fmt::Write;

use structopt::StructOpt;
use structopt::clap::ArgSettings;

use crate::values::Malformed;

/// The struct with all settings of a program. The [crate's page](crate) says how to write it.
pub trait Program: StructOpt {
    /// The words that start the program.
    const NAME: &'static str;
    /// The first lines of its help.
    const ABOUT: &'static str;
    /// The help for the words after `--`, if the program takes any.
    const COMMAND: Option<&'static str> = None;
}

/// Checks one value with the parser of the field's type.
type Validator = Box<dyn Fn(&str) -> Result<(), Malformed>>;

/// One setting.
pub(crate) struct Key {
    /// The name by which structopt asks for the value.
    pub arg: &'static str,
    /// The key in a file: `raft.lease_reads`.
    pub name: String,
    /// Without `--`.
    pub flag: &'static str,
    pub aliases: Vec<&'static str>,
    /// The doc comment, without its last period.
    doc: &'static str,
    /// `None`: a switch, which is true or false. Its flag takes no value.
    pub value_name: Option<&'static str>,
    pub default: Option<&'static str>,
    pub is_required: bool,
    pub is_list: bool,
    /// Whether a repeated flag adds to the list instead of replacing it.
    pub is_repeatable: bool,
    pub validator: Validator,
}

/// Returns the settings of `P` in the order of their fields.
pub(crate) fn keys<P: Program>() -> Vec<Key> {
    let app = P::clap();
    let switches = app.p.flags.iter().map(|flag| (&flag.b, &flag.s, None));
    let mut args: Vec<_> =
        switches.chain(app.p.opts.iter().map(|opt| (&opt.b, &opt.s, Some(&opt.v)))).collect();
    args.sort_by_key(|(_, switched, _)| switched.unified_ord);
    let keys = args.into_iter().map(|(base, switched, valued)| {
        let validator = valued.and_then(|valued| valued.validator.clone());
        Key {
            arg: base.name,
            name: base.name.replace('-', "_"),
            flag: switched.long.expect("each setting has `long`"),
            aliases: switched.aliases.iter().flatten().map(|(alias, _)| *alias).collect(),
            doc: base.help.expect("each setting has a doc comment"),
            value_name: valued.map(|it| {
                it.val_names
                    .iter()
                    .flat_map(|names| names.values())
                    .next()
                    .map_or("VALUE", |it| *it)
            }),
            default: valued.map_or(Some("false"), |valued| valued.default_val?.to_str()),
            is_required: base.is_set(ArgSettings::Required),
            is_list: base.is_set(ArgSettings::Multiple),
            is_repeatable: valued.is_some_and(|valued| valued.num_vals == Some(1)),
            validator: match validator {
                Some(validator) => {
                    Box::new(move |text| validator(text.to_owned()).map_err(Malformed::new))
                }
                None => Box::new(|text| text.parse::<bool>().map(drop).map_err(Malformed::new)),
            },
        }
    });
    keys.collect()
}

impl Key {
    /// Returns the name of the struct's field.
    pub(crate) fn field(&self) -> String {
        self.arg.replace(['.', '-'], "_")
    }

    /// Whether the items of this list may contain commas.
    pub(crate) fn has_pairs(&self) -> bool {
        self.value_name == Some("PAIRS")
    }

    /// Returns the meaning and the default, as Markdown.
    fn described(&self) -> (&'static str, String) {
        match (self.doc.split_once(". Default: "), self.default) {
            (Some((meaning, derived)), _) => (meaning, derived.to_owned()),
            (None, Some(default)) if self.value_name.is_some() => {
                (self.doc, format!("`{default}`"))
            }
            _ => (self.doc, String::new()),
        }
    }

    /// Returns the text for `--help`.
    pub(crate) fn help(&self) -> String {
        without_markdown(&match self.described() {
            (meaning, _) if self.is_required => format!("{meaning} [required]"),
            (meaning, default) if default.is_empty() => meaning.to_owned(),
            (meaning, default) => format!("{meaning} [default: {default}]"),
        })
    }
}

/// Removes backticks, and turns each `[text](target)` into its text.
fn without_markdown(text: &str) -> String {
    let mut plain = text.replace('`', "");
    while let Some((before, rest)) = plain.split_once("](") {
        let (Some((start, link)), Some((_, after))) =
            (before.rsplit_once('['), rest.split_once(')'))
        else {
            break;
        };
        plain = format!("{start}{link}{after}");
    }
    plain
}

/// Returns a Markdown table of the settings with a key that `is_listed` accepts.
pub fn reference_table<P: Program>(is_listed: impl Fn(&str) -> bool) -> String {
    let mut table = "| flag | key | default | meaning |\n|---|---|---|---|\n".to_owned();
    for key in keys::<P>().iter().filter(|key| is_listed(&key.name)) {
        let (meaning, default) = key.described();
        let default = if key.is_required { "required" } else { &default };
        let value = key.value_name.map(|name| format!(" {name}")).unwrap_or_default();
        let row = format!("| `--{}{value}` | `{}` | {default} | {meaning}. |", key.flag, key.name);
        writeln!(table, "{}", row.replace("|  |", "| |")).expect("writing to a string cannot fail");
    }
    table
}
