//! Starts a daemon: parses its command line and settings, or prints one line and returns an exit
//! status.

use std::fmt::Display;
use std::path::Path;
use std::process::ExitCode;

use raftgrid_base::exit_status::WRONG_USAGE;
use serde::Serialize;
use serde_json::Value;
use structopt::StructOpt;

use crate::usage::{parse, Parsed};
use crate::{plain, Key, Settings};

/// Prefix of the environment variables of all keys.
pub const PREFIX: &str = "RAFTGRID_";

/// The command line of a daemon. Each field sets the key of its name: `tls_cert` sets
/// `tls.cert`. Fields that are no settings have `#[serde(skip)]`.
pub trait Program: StructOpt + Serialize {
    /// The name of the installed binary.
    const NAME: &'static str;
    /// All settings of the program.
    const KEYS: &'static [Key];
    /// The value of `--config`.
    fn config(&self) -> Option<&Path>;
    /// Whether `--print-config` was given.
    fn print_config(&self) -> bool;
}

/// Returns the keys that flags set, with their values.
pub fn flags<P: Program>(options: &P) -> Vec<(&'static str, Option<String>)> {
    let Ok(Value::Object(fields)) = serde_json::to_value(options) else { unreachable!("options are a struct") };
    let given = fields.into_iter().filter(|(_, value)| !matches!(value, Value::Null | Value::Bool(false)));
    let given = given.filter(|(_, value)| *value != Value::Array(Vec::new()));
    let flag = |(name, value): (String, Value)| {
        let key = P::KEYS.iter().find(|key| key.variable() == name);
        (key.expect("each flag has a key").name, Some(plain(&value)))
    };
    given.map(flag).collect()
}

/// Reads the command line, the file and the environment. On `Err` the program must end with this
/// status: the error, or the requested text, has been printed.
pub fn open<P: Program>() -> Result<(P, Settings), ExitCode> {
    let words: Vec<String> = std::env::args_os().map(|word| word.to_string_lossy().into_owned()).collect();
    let options = match parse::<P>(P::NAME, &words) {
        Ok(Parsed::Run(options)) => *options,
        Ok(Parsed::Text(text)) => {
            println!("{text}");
            return Err(ExitCode::SUCCESS);
        }
        Err(error) => return Err(wrong_usage(P::NAME, error)),
    };
    // Ignore variables that are not valid UTF-8. None of the settings needs them.
    let environment =
        std::env::vars_os().filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)));
    let settings = Settings::load(P::KEYS, options.config(), PREFIX, environment, &flags(&options));
    let settings = settings.map_err(|error| wrong_usage(P::NAME, error))?;
    if options.print_config() {
        print!("{}", settings.print());
        return Err(ExitCode::SUCCESS);
    }
    Ok((options, settings))
}

/// Prints the result of `--check-config` as one line, and returns the exit status.
pub fn checked(program: &str, result: Result<(), impl Display>) -> ExitCode {
    match result {
        Ok(()) => {
            println!("{program}: the settings are valid");
            ExitCode::SUCCESS
        }
        // The alternate form includes the causes.
        Err(error) => wrong_usage(program, format!("{error:#}")),
    }
}

/// Prints an error in flags or settings. Returns the exit status for wrong usage.
pub fn wrong_usage(program: &str, error: impl Display) -> ExitCode {
    eprintln!("{program}: {error}");
    ExitCode::from(WRONG_USAGE)
}

/// Prints why the program ends. Returns the exit status for a failure.
pub fn failed(program: &str, error: impl Display) -> ExitCode {
    eprintln!("{program}: {error}");
    ExitCode::FAILURE
}
