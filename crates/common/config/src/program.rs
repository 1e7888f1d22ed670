//! Starts a daemon: parses its command line and settings, or prints one line and returns an exit
//! status.

use std::fmt::Display;
use std::marker::PhantomData;
use std::path::PathBuf;
use std::process::ExitCode;

use raftgrid_base::exit_status::WRONG_USAGE;
use structopt::StructOpt;
use structopt::clap::{App, AppSettings, Arg, ArgMatches};

use crate::error::SettingsError;
use crate::keys::{Program, keys};
use crate::settings::{Merged, Settings};
use crate::usage::{self, Parsed};

const COMMAND: &str = "COMMAND";

// The flags of every daemon that are no settings.
#[derive(StructOpt)]
struct Actions {
    /// Settings file: TOML, or JSON if its name ends in .json. Variables (RAFTGRID_…) and flags
    /// override it.
    #[structopt(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Print every setting with its source, then exit.
    #[structopt(long)]
    print_config: bool,
    /// Check the settings and the files that they name, then exit. Changes nothing.
    #[structopt(long, conflicts_with = "print-config")]
    check_config: bool,
}

/// The command line of `P`. Its values stay text, because other sources may still supply or lack
/// them.
struct CommandLine<P> {
    actions: Actions,
    /// Pairs of key and value.
    flags: Vec<(String, String)>,
    command: Vec<String>,
    program: PhantomData<P>,
}

impl<P: Program> StructOpt for CommandLine<P> {
    fn clap<'a, 'b>() -> App<'a, 'b> {
        let style = [
            AppSettings::AllArgsOverrideSelf,
            AppSettings::UnifiedHelpMessage,
            AppSettings::DeriveDisplayOrder,
        ];
        let mut app = Actions::clap().name(P::NAME).about(P::ABOUT).settings(&style);
        for key in keys::<P>() {
            // clap only borrows its texts.
            let arg = Arg::with_name(key.arg)
                .long(key.flag)
                .aliases(&key.aliases)
                .help(key.help().leak());
            app = app.arg(match key.value_name {
                Some(name) if key.is_repeatable => {
                    arg.value_name(name).multiple(true).number_of_values(1)
                }
                Some(name) => arg.value_name(name),
                None => arg,
            });
        }
        match P::COMMAND {
            Some(help) => app.arg(Arg::with_name(COMMAND).last(true).multiple(true).help(help)),
            None => app,
        }
    }

    fn from_clap(matches: &ArgMatches<'_>) -> Self {
        let values = |arg| matches.values_of_lossy(arg).unwrap_or_default();
        let given = keys::<P>().into_iter().filter(|key| matches.is_present(key.arg));
        let flags = given.map(|key| {
            (key.name, key.value_name.map_or("true".to_owned(), |_| values(key.arg).join(",")))
        });
        Self {
            actions: Actions::from_clap(matches),
            flags: flags.collect(),
            command: values(COMMAND),
            program: PhantomData,
        }
    }
}

/// What a daemon is asked to do.
pub struct Invocation<P> {
    pub settings: Settings<P>,
    /// `--check-config` was given.
    pub only_check: bool,
    /// The words after `--`.
    pub command: Vec<String>,
}

/// Reads the arguments, which lack the program's name, the file that they name, and the pairs of
/// name and value in `environment`.
pub fn parse<P: Program>(
    arguments: &[impl AsRef<str>],
    environment: impl IntoIterator<Item = (String, String)>,
) -> Result<Parsed<Invocation<P>>, SettingsError> {
    let words: Vec<String> = [P::NAME]
        .into_iter()
        .chain(arguments.iter().map(AsRef::as_ref))
        .map(str::to_owned)
        .collect();
    let CommandLine { actions, flags, command, .. } =
        match usage::parse::<CommandLine<P>>(P::NAME, &words)? {
            Parsed::Run(line) => *line,
            Parsed::Text(text) => return Ok(Parsed::Text(text)),
        };
    let flags = flags.iter().map(|(key, value)| (key.as_str(), value.as_str()));
    let merged = Merged::new(keys::<P>(), actions.config.as_deref(), environment, flags)?;
    if actions.print_config {
        return Ok(Parsed::Text(merged.print()));
    }
    Ok(Parsed::Run(Box::new(Invocation {
        settings: merged.parse()?,
        only_check: actions.check_config,
        command,
    })))
}

/// Returns the arguments of this process, without the program's name.
pub fn arguments() -> Vec<String> {
    std::env::args_os().skip(1).map(|word| word.to_string_lossy().into_owned()).collect()
}

/// Like [`parse`], with the environment of this process. On `Err` the program must end with this
/// status: the error, or the requested text, has been printed.
pub fn open<P: Program>(arguments: &[String]) -> Result<Invocation<P>, ExitCode> {
    // Ignore variables that are not valid UTF-8. None of the settings needs them.
    let environment = std::env::vars_os()
        .filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)));
    match parse(arguments, environment) {
        Ok(Parsed::Run(invocation)) => Ok(*invocation),
        Ok(Parsed::Text(text)) => {
            println!("{text}");
            Err(ExitCode::SUCCESS)
        }
        Err(error) => Err(wrong_usage(P::NAME, error)),
    }
}

/// Prints the result of `--check-config` as one line, and returns the exit status.
pub fn checked(program: &str, result: Result<(), impl Display>) -> ExitCode {
    match result {
        Ok(()) => {
            println!("{program}: the settings are valid");
            ExitCode::SUCCESS
        }
        Err(error) => wrong_usage(program, error),
    }
}

/// Prints an error in flags or settings with its causes. Returns the exit status for wrong usage.
pub fn wrong_usage(program: &str, error: impl Display) -> ExitCode {
    eprintln!("{program}: {error:#}");
    ExitCode::from(WRONG_USAGE)
}

/// Prints why the program ends, with all causes. Returns the exit status for a failure.
pub fn failed(program: &str, error: impl Display) -> ExitCode {
    eprintln!("{program}: {error:#}");
    ExitCode::FAILURE
}

#[cfg(test)]
mod tests;
