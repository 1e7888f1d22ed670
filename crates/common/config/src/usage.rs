//! Turns clap's errors into one line with the cause and the next step. All binaries use it, so
//! their errors look alike.

use std::fmt;

use structopt::StructOpt;
use structopt::clap::{App, ErrorKind};

/// The result of parsing a command line.
pub enum Parsed<T> {
    /// Run the program with these options.
    Run(Box<T>),
    /// Print this text and a line break. The text is empty for `--version`, because clap prints the
    /// version itself, without a line break.
    Text(String),
}

/// An error on the command line.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UsageError {
    /// What is wrong with which argument.
    pub cause: String,
    /// The next step, worded to follow "try: ".
    pub hint: String,
}

impl fmt::Display for UsageError {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}; try: {}", self.cause, self.hint)
    }
}

impl std::error::Error for UsageError {}

/// Parses the command line of `program`. `words` starts with the name by which it was called.
/// Returns the help text if a subcommand is missing, or if arguments are required and none is
/// given.
pub fn parse<T: StructOpt>(program: &str, words: &[String]) -> Result<Parsed<T>, UsageError> {
    let error = match app::<T>().get_matches_from_safe(words) {
        Ok(matches) => return Ok(Parsed::Run(Box::new(T::from_clap(&matches)))),
        Err(error) => error,
    };
    if matches!(error.kind, ErrorKind::HelpDisplayed | ErrorKind::VersionDisplayed) {
        return Ok(Parsed::Text(error.message));
    }
    let (path, help) = nearest_help::<T>(program, words);
    if words.len() == 1 || error.kind == ErrorKind::MissingSubcommand {
        return Ok(Parsed::Text(help));
    }
    let culprit =
        error.info.as_ref().and_then(|info| info.first()).map(String::as_str).unwrap_or_default();
    let (kind, known) = match (culprit.starts_with('-'), commands(&help)) {
        (true, _) => ("flag", flags(&help)),
        (false, commands) if commands.is_empty() => ("argument", flags(&help)),
        (false, commands) => ("command", commands),
    };
    let unknown = matches!(
        error.kind,
        ErrorKind::UnknownArgument
            | ErrorKind::InvalidSubcommand
            | ErrorKind::UnrecognizedSubcommand
    );
    let cause = match unknown {
        true => format!("unknown {kind} `{culprit}`"),
        false => cause(&first_paragraph(&error.message)),
    };
    let hint = match unknown.then(|| nearest(culprit, &known)).flatten() {
        Some(near) => format!("{near} (see {path} --help)"),
        None => format!("{path} --help"),
    };
    Err(UsageError { cause, hint })
}

/// Returns the definition of the command line, with shorter help texts than those of clap.
fn app<'a, 'b, T: StructOpt>() -> App<'a, 'b> {
    let mut app = T::clap();
    shorten_help(&mut app);
    app
}

/// Removes the name and version above each help text. Those of `gridctl job ls` would be
/// `gridctl-job-ls 0.1.0`. The fields are undocumented, but clap 2 no longer changes.
fn shorten_help(app: &mut App<'_, '_>) {
    app.p.meta.template = Some("{about}\n\nUSAGE:\n    {usage}\n\n{all-args}");
    app.p.help_message = Some("Print this help");
    app.p.version_message = Some("Print the version");
    app.p.subcommands.iter_mut().for_each(shorten_help);
}

/// Finds the longest prefix of `words` that is a command. Returns the command and its help text.
fn nearest_help<T: StructOpt>(program: &str, words: &[String]) -> (String, String) {
    let mut command = vec![program];
    let mut nearest = (program.to_owned(), help::<T>(&command).unwrap_or_default());
    for word in words.iter().skip(1).take_while(|word| !word.starts_with('-')) {
        command.push(word);
        match help::<T>(&command) {
            // After an argument, the help is still that of the command.
            Some(text) if text == nearest.1 => {}
            Some(text) => nearest = (command.join(" "), text),
            None => break,
        }
    }
    nearest
}

fn help<T: StructOpt>(command: &[&str]) -> Option<String> {
    let error = app::<T>().get_matches_from_safe(command.iter().chain(&["--help"])).err()?;
    (error.kind == ErrorKind::HelpDisplayed).then_some(error.message)
}

/// Returns the `--flag` words of a help text.
fn flags(help: &str) -> Vec<String> {
    let words = help.split(|c: char| !(c.is_ascii_alphanumeric() || c == '-'));
    words.filter(|word| word.starts_with("--") && word.len() > 2).map(str::to_owned).collect()
}

/// Returns the names below SUBCOMMANDS in a help text.
fn commands(help: &str) -> Vec<String> {
    let below = help.split_once("SUBCOMMANDS:").map_or("", |(_, below)| below);
    below.lines().filter_map(|line| line.split_whitespace().next()).map(str::to_owned).collect()
}

/// Finds the name that was probably meant. Allows one typing error (a letter added, missing,
/// changed or swapped) per four letters.
pub fn nearest<'a, N: AsRef<str>>(word: &str, known: &'a [N]) -> Option<&'a str> {
    let slips = word.len().div_ceil(4);
    let distances =
        known.iter().map(|name| (strsim::damerau_levenshtein(word, name.as_ref()), name));
    distances
        .filter(|(distance, _)| *distance <= slips)
        .min_by_key(|(distance, _)| *distance)
        .map(|(_, name)| name.as_ref())
}

/// Shortens a message of clap. Other messages are returned as they are, in lower case.
fn cause(message: &str) -> String {
    if let Some(missing) =
        message.strip_prefix("The following required arguments were not provided: ")
    {
        return format!("missing {missing}");
    }
    let parts = message
        .strip_prefix("The argument '")
        .and_then(|rest| rest.split_once("' requires a value"));
    if let Some((argument, _)) = parts {
        return format!("missing value for {argument}");
    }
    if let Some(invalid) = impossible_value(message).or_else(|| invalid_value(message)) {
        return invalid;
    }
    let mut letters = message.chars();
    letters.next().map(|first| first.to_ascii_lowercase()).into_iter().chain(letters).collect()
}

/// Turns `'x' isn't a valid value for '--output <FORM>' [possible values: json, table]` into
/// `invalid value "x" for --output (possible values: json, table)`.
fn impossible_value(message: &str) -> Option<String> {
    let (value, rest) = message.strip_prefix('\'')?.split_once("' isn't a valid value for '")?;
    let (argument, rest) = rest.split_once("' [")?;
    let name = argument.split(' ').next()?;
    let (possible, _) = rest.split_once(']')?;
    Some(format!("invalid value \"{value}\" for {name} ({possible})"))
}

/// Turns `Invalid value for '--timeout <TIME>': …` into `invalid duration "x" for --timeout
/// (example: 90s)`.
fn invalid_value(message: &str) -> Option<String> {
    let (argument, cause) = message.strip_prefix("Invalid value for '")?.split_once("': ")?;
    let name = argument.split(' ').next().unwrap_or(argument);
    Some(match cause.rsplit_once(" (example: ") {
        Some((invalid, example)) => format!("{invalid} for {name} (example: {example}"),
        None if cause == "invalid digit found in string" => {
            format!("invalid value for {name}: it must be a whole number")
        }
        None => format!("invalid value for {name}: {cause}"),
    })
}

/// clap's message up to its usage block, without its colour and its label.
fn first_paragraph(message: &str) -> String {
    let text = message.split("\n\n").next().unwrap_or_default();
    let text = text.strip_prefix("error: ").unwrap_or(text);
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A daemon without subcommands.
    #[derive(StructOpt)]
    #[structopt(name = "exampled", rename_all = "kebab-case")]
    struct Flags {
        /// Where
        #[structopt(long)]
        data_dir: Option<String>,
        /// How many
        #[structopt(long)]
        slots: Option<u32>,
        /// In which form
        #[structopt(long, possible_values = &["json", "table"])]
        output: Option<String>,
        /// How long
        #[structopt(long, value_name = "TIME", parse(try_from_str = crate::duration::parse))]
        wait: Option<std::time::Duration>,
    }

    fn failure(line: &str) -> String {
        let words: Vec<String> = line.split(' ').map(str::to_owned).collect();
        match parse::<Flags>("exampled", &words) {
            Err(error) => error.to_string(),
            Ok(_) => panic!("`{line}` must be refused"),
        }
    }

    #[test]
    fn each_mistake_is_one_line_with_the_nearest_flag() {
        assert_eq!(
            failure("exampled --data-dri x"),
            "unknown flag `--data-dri`; try: --data-dir (see exampled --help)"
        );
        assert_eq!(
            failure("/usr/bin/exampled --xyz"),
            "unknown flag `--xyz`; try: exampled --help"
        );
        assert_eq!(failure("exampled start"), "unknown argument `start`; try: exampled --help");
        assert_eq!(
            failure("exampled --slots many"),
            "invalid value for --slots: it must be a whole number; try: exampled --help"
        );
        assert_eq!(
            failure("exampled --wait x"),
            "invalid duration \"x\" for --wait (example: 90s); try: exampled --help"
        );
        assert_eq!(
            failure("exampled --output jsn"),
            "invalid value \"jsn\" for --output (possible values: json, table); try: exampled \
             --help"
        );
        assert_eq!(
            failure("exampled --data-dir"),
            "missing value for --data-dir <data-dir>; try: exampled --help"
        );
    }

    #[test]
    fn a_program_without_required_arguments_runs_without_any() {
        let run = |words: &[&str]| {
            parse::<Flags>("exampled", &words.iter().map(|w| (*w).to_owned()).collect::<Vec<_>>())
        };
        assert!(matches!(
            run(&["exampled"]),
            Ok(Parsed::Run(flags))
                if flags.data_dir.is_none()
                    && flags.slots.is_none()
                    && flags.output.is_none()
                    && flags.wait.is_none()
        ));
        assert!(matches!(
            run(&["exampled", "--help"]),
            Ok(Parsed::Text(text)) if text.contains("--data-dir")
        ));
    }
}
