//! `gridctl completions`: a script that lets a shell complete nouns, verbs, flags and their values.
//!
//! The script calls `gridctl __complete` for the words that can come next. So it is short, and
//! remains correct after an upgrade.

use raftgrid_terminal::failure::Result;
use raftgrid_terminal::output::line;
use structopt::StructOpt;
use structopt::clap::{App, AppSettings, ArgSettings};

#[derive(Clone, Debug, StructOpt)]
pub(crate) struct Completions {
    /// Name of the shell
    #[structopt(possible_values = &["bash", "zsh", "fish"], value_name = "SHELL")]
    shell: String,
}

const BASH: &str = r#"_gridctl() {
    local IFS=$'\n'
    COMPREPLY=($("$1" __complete -- "${COMP_WORDS[@]:1:COMP_CWORD}" 2>/dev/null | cut -f 1))
}
complete -o bashdefault -o default -F _gridctl gridctl"#;

/// Can be sourced, and can be the file `_gridctl` in a directory of `fpath`.
const ZSH: &str = r#"#compdef gridctl
_gridctl() {
    local -a found
    found=("${(@f)$("$words[1]" __complete -- "${(@)words[2,CURRENT]}" 2>/dev/null)}")
    found=("${(@)found/$'\t'/:}")
    if [[ -n "$found[1]" ]]; then
        _describe gridctl found
    else
        _files
    fi
}
if [[ "$funcstack[1]" == _gridctl ]]; then
    _gridctl "$@"
else
    compdef _gridctl gridctl
fi"#;

const FISH: &str = r#"function __gridctl_complete
    set -l words (commandline -opc) (commandline -ct)
    set -l found ($words[1] __complete -- $words[2..-1] 2>/dev/null)
    if set -q found[1]
        printf '%s\n' $found
    else
        __fish_complete_path (commandline -ct)
    end
end
complete -c gridctl -f -a '(__gridctl_complete)'"#;

pub(crate) fn run(args: &Completions) -> Result<()> {
    line(match args.shell.as_str() {
        "zsh" => ZSH,
        "fish" => FISH,
        _ => BASH,
    });
    Ok(())
}

/// Prints the words that can replace the last one of `words`, each with a tab and its help text.
/// Prints nothing where a name or a file belongs; the shell then completes files.
pub(crate) fn print_next_words(app: &App<'_, '_>, words: &[String]) -> Result<()> {
    next_words(app, words).iter().for_each(|(word, help)| line(format_args!("{word}\t{help}")));
    Ok(())
}

fn next_words(app: &App<'_, '_>, words: &[String]) -> Vec<(String, String)> {
    let Some((current, before)) = words.split_last() else { return Vec::new() };
    // bash makes three words of `--flag=value`.
    let current = current.trim_start_matches('=');
    let mut command = app;
    // The values of the flag before the next word, if that flag takes one.
    let mut values = None;
    for word in before.iter().filter(|word| *word != "=") {
        if values.take().is_some() {
            continue;
        }
        if word == "--" {
            return Vec::new();
        }
        match flags(app, command).into_iter().find(|flag| flag.names.contains(word)) {
            Some(flag) => values = flag.values,
            None => {
                command = command
                    .p
                    .subcommands
                    .iter()
                    .find(|verb| verb.p.meta.name == *word)
                    .unwrap_or(command)
            }
        }
    }
    let plain = |values: Vec<String>| values.into_iter().map(|value| (value, String::new()));
    let mut next: Vec<(String, String)> = match values {
        Some(values) => plain(values).collect(),
        None if current.starts_with('-') => {
            let flags = flags(app, command).into_iter();
            flags
                .flat_map(|flag| flag.names.into_iter().map(move |name| (name, flag.help.clone())))
                .collect()
        }
        None => {
            let verbs =
                command.p.subcommands.iter().filter(|verb| !verb.p.is_set(AppSettings::Hidden));
            let verbs = verbs.map(|verb| {
                (verb.p.meta.name.clone(), verb.p.meta.about.unwrap_or_default().to_owned())
            });
            let arguments = command.p.positionals.values();
            let values = arguments.flat_map(|argument| texts(argument.v.possible_vals.as_deref()));
            verbs.chain(plain(values.collect())).collect()
        }
    };
    next.retain(|(word, _)| word.starts_with(current));
    next
}

struct Flag {
    /// Such as `--output` and `-o`.
    names: Vec<String>,
    help: String,
    /// None if it takes no value; empty if it takes any.
    values: Option<Vec<String>>,
}

impl Flag {
    fn new(
        long: Option<&str>,
        short: Option<char>,
        help: Option<&str>,
        values: Option<Vec<String>>,
    ) -> Self {
        let long = long.map(|long| format!("--{long}"));
        let names = long.into_iter().chain(short.map(|short| format!("-{short}"))).collect();
        Self { names, help: help.unwrap_or_default().to_owned(), values }
    }
}

/// Returns the visible flags of `command`, and those of `app`, which are valid for every command.
/// The fields are undocumented, but clap 2 no longer changes.
fn flags<'a, 'b>(app: &App<'a, 'b>, command: &App<'a, 'b>) -> Vec<Flag> {
    let global = app.p.opts.iter().filter(|_| !std::ptr::eq(app, command));
    let options =
        command.p.opts.iter().chain(global).filter(|option| !option.b.is_set(ArgSettings::Hidden));
    let options = options.map(|option| {
        let values = texts(option.v.possible_vals.as_deref());
        Flag::new(option.s.long, option.s.short, option.b.help, Some(values))
    });
    let switches = command.p.flags.iter().filter(|switch| !switch.b.is_set(ArgSettings::Hidden));
    options
        .chain(switches.map(|switch| Flag::new(switch.s.long, switch.s.short, switch.b.help, None)))
        .collect()
}

fn texts(values: Option<&[&str]>) -> Vec<String> {
    values.unwrap_or_default().iter().map(|value| (*value).to_owned()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::Cli;

    fn next(line: &str) -> Vec<String> {
        let words: Vec<String> = line.split(' ').map(str::to_owned).collect();
        next_words(&Cli::clap(), &words).into_iter().map(|(word, _)| word).collect()
    }

    #[test]
    fn nouns_verbs_flags_and_values_are_completed() {
        assert_eq!(next("jo"), ["join", "job"]);
        assert_eq!(next("job re"), ["retry", "rerun", "resume", "results", "replay"]);
        assert_eq!(next("-o json --dir job job wa"), ["watch", "wait"], "values are no verbs");
        assert_eq!(next("task ls --sta"), ["--status"]);
        assert_eq!(next("task ls --status r"), ["running"]);
        assert_eq!(next("task ls --status = r"), ["running"]);
        assert_eq!(next("task ls --status ="), next("task ls --status "));
        assert_eq!(next("job ls --out"), ["--output"]);
        assert_eq!(next("completions "), ["bash", "zsh", "fish"]);
    }

    #[test]
    fn hidden_words_names_and_files_are_not_completed() {
        let nouns = next("");
        assert!(nouns.len() > 10 && !nouns.iter().any(|noun| noun.starts_with('_')), "{nouns:?}");
        for line in ["artifact push ", "job describe ", "job submit ", "task run -- "] {
            assert_eq!(next(line), Vec::<String>::new(), "{line}");
        }
    }
}
