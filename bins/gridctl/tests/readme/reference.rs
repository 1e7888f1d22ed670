//! docs/reference/gridctl.md against the help texts.

use std::path::Path;
use std::process::Command;

use crate::markdown::read;

fn help(program: &Path, words: &[String]) -> String {
    let output = Command::new(program).args(words).arg("--help").output().expect("it starts");
    String::from_utf8(output.stdout).expect("UTF-8")
}

/// Returns the help texts of a command of gridctl, and of all commands below it.
fn help_with_commands(program: &Path, words: &[String]) -> String {
    let mut text = help(program, words);
    // The commands are the indented names below a title, unless that is the usage or the options.
    let lists = text
        .split("\n\n")
        .filter(|it| !["USAGE", "OPTIONS", "ARGS"].iter().any(|title| it.starts_with(title)));
    let rows =
        lists.flat_map(str::lines).filter(|it| it.starts_with("    ") && !it.starts_with("     "));
    let names: Vec<String> =
        rows.filter_map(|row| row.split_whitespace().next()).map(str::to_owned).collect();
    for name in names.into_iter().filter(|name| name != "help") {
        text.push_str(&help_with_commands(program, &[words, &[name]].concat()));
    }
    text
}

#[test]
fn the_text_of_the_reference_names_no_unknown_flag() {
    let document = read("docs/reference/gridctl.md");
    let gridctl = Path::new(env!("CARGO_BIN_EXE_gridctl"));
    let known = [
        help_with_commands(gridctl, &[]),
        help(&gridctl.with_file_name("controld"), &[]),
        help(&gridctl.with_file_name("workerd"), &[]),
    ];
    let word = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_');
    let flags = |text: &str| -> Vec<String> {
        let words = text.split(|c| !word(c)).filter(|flag| {
            flag.starts_with("--") && flag[2..].starts_with(|c: char| c.is_ascii_alphabetic())
        });
        words.map(str::to_owned).collect()
    };
    let known_flags: Vec<String> = known.iter().flat_map(|text| flags(text)).collect();
    let named = flags(&document);
    assert!(named.len() > 40, "{named:?}");
    for flag in &named {
        assert!(
            known_flags.contains(flag),
            "docs/reference/gridctl.md names {flag}, which no program has"
        );
    }
}
