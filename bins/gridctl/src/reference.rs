//! Generates the tables of docs/reference/gridctl.md from the definition of the command line.

use std::path::Path;

use raftgrid_config::generated_docs;
use structopt::StructOpt;
use structopt::clap::{App, AppSettings, ArgSettings};

use crate::cli::Cli;

/// A flag or an argument.
#[derive(PartialEq)]
struct Parameter {
    name: String,
    default: String,
    meaning: String,
}

impl Parameter {
    /// A help text names a default that depends on something else as `[default: TEXT]`.
    fn new(name: &str, help: Option<&str>, default: String, values: Option<&[&str]>) -> Self {
        let help = help.unwrap_or_default();
        let described = help.strip_suffix(']').and_then(|help| help.split_once(" [default: "));
        let (meaning, default) = described.unwrap_or((help, &default));
        let values = values.map_or(String::new(), |values| format!(" (`{}`)", values.join("`, `")));
        Self {
            name: format!("`{name}`"),
            default: default.to_owned(),
            meaning: format!("{meaning}{values}"),
        }
    }
}

fn flags(command: &App<'_, '_>) -> Vec<Parameter> {
    let name = |short: Option<char>, long: Option<&str>| {
        format!(
            "{}--{}",
            short.map_or(String::new(), |short| format!("-{short}, ")),
            long.unwrap_or_default()
        )
    };
    let options = command.p.opts.iter().map(|option| {
        let value = option
            .v
            .val_names
            .iter()
            .flat_map(|names| names.values())
            .next()
            .unwrap_or(&option.b.name);
        let default = match option.v.default_val {
            Some(default) => format!("`{}`", default.display()),
            None if option.b.is_set(ArgSettings::Required) => "required".to_owned(),
            None => String::new(),
        };
        let name = format!("{} {value}", name(option.s.short, option.s.long));
        (
            option.s.unified_ord,
            Parameter::new(&name, option.b.help, default, option.v.possible_vals.as_deref()),
        )
    });
    let switches = command.p.flags.iter().map(|flag| {
        (
            flag.s.unified_ord,
            Parameter::new(&name(flag.s.short, flag.s.long), flag.b.help, String::new(), None),
        )
    });
    let mut all: Vec<_> = options.chain(switches).collect();
    all.sort_by_key(|(order, _)| *order);
    all.into_iter().map(|(_, flag)| flag).collect()
}

/// Returns the arguments as a usage line has them, such as ` FILE [NAME]`.
fn arguments(command: &App<'_, '_>) -> String {
    let usage = command.p.positionals.values().map(|argument| {
        let name = argument
            .v
            .val_names
            .iter()
            .flat_map(|names| names.values())
            .next()
            .unwrap_or(&argument.b.name);
        let dashes = if argument.b.is_set(ArgSettings::Last) { "-- " } else { "" };
        let more = if argument.b.is_set(ArgSettings::Multiple) { "…" } else { "" };
        match argument.b.is_set(ArgSettings::Required) {
            true => format!(" {dashes}{name}{more}"),
            false => format!(" [{dashes}{name}{more}]"),
        }
    });
    usage.collect()
}

fn table<const N: usize>(
    headers: [&str; N],
    rows: impl IntoIterator<Item = [String; N]>,
) -> String {
    let line = |cells: [String; N]| {
        format!("| {} |\n", cells.map(|cell| cell.replace('|', "\\|")).join(" | "))
    };
    let rows: String = rows.into_iter().map(line).collect();
    match rows.is_empty() {
        true => rows,
        false => format!("{}|{}\n{rows}\n", line(headers.map(str::to_owned)), "---|".repeat(N)),
    }
}

fn about(command: &App<'_, '_>) -> String {
    command.p.meta.about.unwrap_or_default().to_owned()
}

fn flag_table(command: &App<'_, '_>) -> String {
    table(
        ["flag", "default", "meaning"],
        flags(command).into_iter().map(|flag| [flag.name, flag.default, flag.meaning]),
    )
}

/// Returns the verbs of a noun and their flags. A flag of several verbs has one row.
fn describe(noun: &App<'_, '_>) -> String {
    let name = &noun.p.meta.name;
    let verbs = &noun.p.subcommands;
    if verbs.is_empty() {
        return table(["command", "does"], [[format!("`{name}{}`", arguments(noun)), about(noun)]])
            + &flag_table(noun);
    }
    let mut shared: Vec<(Parameter, Vec<String>)> = Vec::new();
    for verb in verbs {
        for flag in flags(verb) {
            let of = format!("`{}`", verb.p.meta.name);
            match shared.iter_mut().find(|(other, _)| *other == flag) {
                Some((_, verbs)) => verbs.push(of),
                None => shared.push((flag, vec![of])),
            }
        }
    }
    let commands = verbs
        .iter()
        .map(|verb| [format!("`{name} {}{}`", verb.p.meta.name, arguments(verb)), about(verb)]);
    let flags = shared
        .into_iter()
        .map(|(flag, verbs)| [flag.name, verbs.join(", "), flag.default, flag.meaning]);
    table(["command", "does"], commands) + &table(["flag", "of", "default", "meaning"], flags)
}

#[test]
fn the_reference_is_current() {
    let page = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/reference/gridctl.md");
    let app = Cli::clap();
    let nouns = || app.p.subcommands.iter().filter(|noun| !noun.p.is_set(AppSettings::Hidden));
    let index = nouns().map(|noun| [format!("[`{0}`](#{0})", noun.p.meta.name), about(noun)]);
    generated_docs::check(&page, "nouns", &table(["command", "does"], index));
    generated_docs::check(&page, "global flags", &flag_table(&app));
    for noun in nouns() {
        generated_docs::check(&page, &noun.p.meta.name, &describe(noun));
    }
}
