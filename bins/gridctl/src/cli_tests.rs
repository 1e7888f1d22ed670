use std::collections::BTreeSet;

use raftgrid_config::usage::Parsed;
use structopt::StructOpt;
use structopt::clap::App;

use super::{Cli, Command, parse};

fn words(line: &str) -> Vec<String> {
    line.split(' ').map(str::to_owned).collect()
}

fn cli(line: &str) -> Cli {
    match parse(&words(line)) {
        Ok(Parsed::Run(cli)) => *cli,
        Ok(Parsed::Text(text)) => panic!("{line} is no command: {text}"),
        Err(failure) => panic!("{line}: {failure}"),
    }
}

fn failure(line: &str) -> String {
    match parse(&words(line)) {
        Err(failure) => {
            assert_eq!(failure.status(), 2, "{line}");
            failure.to_string()
        }
        Ok(_) => panic!("{line} must fail"),
    }
}

/// The lines that name `app` and every command below it.
fn commands(app: &App<'_, '_>, line: &str) -> Vec<String> {
    let mut lines = vec![line.to_owned()];
    for command in &app.p.subcommands {
        lines.extend(commands(command, &format!("{line} {}", command.p.meta.name)));
    }
    lines
}

/// clap checks the definition of a command when it parses that command, and only with debug
/// assertions. Cargo.toml switches them on for clap.
#[test]
fn every_command_has_a_help_text() {
    let lines = commands(&Cli::clap(), "gridctl");
    assert!(lines.len() > 60, "{lines:?}");
    for line in lines {
        let Ok(Parsed::Text(text)) = parse(&words(&format!("{line} --help"))) else {
            panic!("{line} has no help")
        };
        assert!(text.contains(&format!("USAGE:\n    {line}")), "{line}: {text}");
        // clap indents the second line of a text that is too long.
        let long = text.lines().find(|row| row.starts_with("            "));
        assert_eq!(long, None, "{line}: a help text is longer than a line");
    }
}

/// Names and flags. None has an alias.
fn names(app: &App<'_, '_>) -> Vec<String> {
    let options = app.p.opts.iter().map(|option| (&option.b, &option.s));
    let flags = app.p.flags.iter().map(|flag| (&flag.b, &flag.s));
    let mut names: Vec<String> =
        app.p.positionals.values().map(|argument| argument.b.name.to_owned()).collect();
    for (base, switch) in options.chain(flags) {
        names.push(base.name.to_owned());
        names.extend(switch.short.map(|short| format!("-{short}")));
        names.extend(switch.long.map(|long| format!("--{long}")));
        assert!(switch.aliases.is_none(), "{} has a second name", base.name);
    }
    names
}

/// Checks the commands below `app`. Each also has the `global` names.
fn check(app: &App<'_, '_>, line: &str, global: &[String]) {
    let mut verbs = BTreeSet::new();
    for command in &app.p.subcommands {
        let line = format!("{line} {}", command.p.meta.name);
        assert!(command.p.meta.aliases.is_none(), "{line} has a second name");
        assert!(verbs.insert(&command.p.meta.name), "{line} names two commands");
        let mut own = BTreeSet::new();
        for name in names(command).into_iter().chain(global.iter().cloned()) {
            assert!(own.insert(name.clone()), "{line} has {name} twice");
        }
        assert!(
            command.p.meta.about.is_some_and(|about| !about.is_empty()),
            "{line} has no help text"
        );
        let arguments = command.p.positionals.values().map(|argument| &argument.b);
        let options = command.p.opts.iter().map(|option| &option.b);
        for base in arguments.chain(options).chain(command.p.flags.iter().map(|flag| &flag.b)) {
            assert!(
                base.help.is_some_and(|help| !help.is_empty()),
                "{line}: {} has no help text",
                base.name
            );
        }
        check(command, &line, global);
    }
}

#[test]
fn names_are_unique_and_everything_has_a_help_text() {
    let app = Cli::clap();
    check(&app, "gridctl", &names(&app));
}

#[test]
fn global_options_go_before_and_after_the_command() {
    for line in [
        "gridctl --output json --endpoints a:1,b:2 job audit digits",
        "gridctl job audit digits -o json --endpoints a:1,b:2",
        "gridctl job --endpoints a:1,b:2 audit --output json digits",
    ] {
        let global = cli(line).global;
        assert_eq!(global.output.as_deref(), Some("json"), "{line}");
        assert_eq!(global.endpoints.as_deref(), Some("a:1,b:2"), "{line}");
    }
}

#[test]
fn words_after_two_dashes_belong_to_the_script() {
    let line =
        "gridctl train a.py --name n --shards 6 --trainers 3 --rounds 60 --watch -- --lr 0.1";
    let Command::Train(train) = cli(line).command else { panic!("{line} is not train") };
    assert_eq!(train.args, ["--lr", "0.1"]);
    assert_eq!(
        (train.shards, train.trainers, train.rounds, train.watch),
        (6, Some(3), Some(60), true)
    );
    assert_eq!(train.verify, None);
}

#[test]
fn words_of_a_program_need_no_dashes() {
    let plain = cli("gridctl task run --cpus 2 python a.py --lr 0.1 -o x").command;
    let dashes = cli("gridctl task run --cpus 2 -- python a.py --lr 0.1 -o x").command;
    assert_eq!(format!("{plain:?}"), format!("{dashes:?}"));
}

#[test]
fn a_wrong_word_is_named_with_the_nearest_right_one() {
    assert_eq!(failure("gridctl jbo list"), "unknown command `jbo`; try: job (see gridctl --help)");
    assert_eq!(
        failure("gridctl job aduit digits"),
        "unknown command `aduit`; try: audit (see gridctl job --help)"
    );
    let line = failure("gridctl dev up --replcias 3");
    assert_eq!(line, "unknown flag `--replcias`; try: --replicas (see gridctl dev up --help)");
}

#[test]
fn a_wrong_value_is_named_with_its_flag() {
    let line = failure("gridctl train --name x --shards 6 --trainers 3");
    assert!(line.contains("SCRIPT") && line.ends_with("try: gridctl train --help"), "{line}");
    let line = failure("gridctl train a.py --name x --shards six --trainers 3 --rounds 1");
    assert!(line.contains("--shards") && line.contains("whole number"), "{line}");
    let line = failure("gridctl job ls --output yaml");
    assert!(line.contains("yaml"), "{line}");
    let line = failure("gridctl job ls --timeout soon");
    assert_eq!(
        line,
        "invalid duration \"soon\" for --timeout (example: 90s); try: gridctl job ls --help"
    );
    let line = failure("gridctl task run --memory lots true");
    assert!(line.starts_with("invalid size \"lots\" for --memory (example: "), "{line}");
}

#[test]
fn tokens_are_chosen_in_exactly_one_way() {
    for choice in ["0123", "--user a/b", "--node n"] {
        cli(&format!("gridctl token revoke {choice}"));
    }
    for choice in ["", " 0123 --user a/b", " 0123 --node n", " --user a/b --node n"] {
        failure(&format!("gridctl token revoke{choice}"));
    }
}

#[test]
fn help_is_no_error() {
    for line in
        ["gridctl --help", "gridctl dev up --help", "gridctl --version", "gridctl", "gridctl job"]
    {
        assert!(matches!(parse(&words(line)), Ok(Parsed::Text(_))), "{line}");
    }
}

#[test]
fn the_hint_after_a_refusal_names_the_object() {
    for (line, hint) in [
        ("job resume a", "job describe a"),
        ("job audit a", "job describe a"),
        ("job rerun a --name b", "job describe a"),
        ("task priority a 5", "task describe a"),
        ("node drain a", "node describe a"),
        ("schedule trigger a", "schedule describe a"),
        ("queue put a", "task ls --queue a"),
        ("kv put a b", "kv get a"),
        ("artifact tag a b", "artifact describe a"),
        ("schedule rm a b", "schedule ls"),
    ] {
        assert_eq!(
            cli(&format!("gridctl {line}")).command.hints().1,
            format!("gridctl {hint}"),
            "{line}"
        );
    }
}

/// A key of a list is the plural of its repeatable flag.
#[test]
fn each_flag_of_a_training_has_the_name_of_its_key_in_a_job_file() {
    let keys = include_str!("../../../docs/reference/job-files.md");
    let only_flags = ["set", "watch", "fail-fast"];
    let app = Cli::clap();
    let train = app.p.subcommands.iter().find(|it| it.p.meta.name == "train").expect("it exists");
    for name in names(train) {
        let Some(flag) = name.strip_prefix("--") else { continue };
        let key = flag.replace('-', "_");
        let is_key = keys.contains(&format!("`{key}`")) || keys.contains(&format!("`{key}s`"));
        assert!(is_key || only_flags.contains(&flag), "no key of a job file is named as --{flag}");
    }
}
