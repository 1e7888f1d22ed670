use super::*;
use crate::values::{Bytes, Millis};
use crate::{origin, reference_table};

#[derive(Debug, StructOpt)]
struct Example {
    /// Number of [this replica](glossary.md#cluster).
    #[structopt(long, alias = "raft_id", value_name = "N")]
    node_id: u64,
    /// Name of the preset.
    #[structopt(long, value_name = "NAME", default_value = "lan")]
    preset: String,
    /// A timeout. Default: that of `--preset`.
    #[structopt(long, name = "raft.election_timeout", value_name = "TIME")]
    raft_election_timeout: Option<Millis>,
    /// Other replicas.
    #[structopt(long, value_name = "LIST")]
    peers: Vec<String>,
    /// A switch.
    #[structopt(long)]
    join: bool,
    /// Sizes.
    #[structopt(long = "size", value_name = "SIZE", number_of_values = 1)]
    sizes: Vec<Bytes>,
}

impl Program for Example {
    const NAME: &'static str = "example";
    const ABOUT: &'static str = "An example.";
    const COMMAND: Option<&'static str> = Some("A command");
}

/// `file` is the name and the text of the file for `--config`.
fn run(
    line: &str,
    file: Option<(&str, &str)>,
    environment: &[(&str, &str)],
) -> Result<Parsed<Invocation<Example>>, SettingsError> {
    let folder = tempfile::tempdir().unwrap();
    let mut words: Vec<String> = line.split_whitespace().map(str::to_owned).collect();
    if let Some((name, text)) = file {
        std::fs::write(folder.path().join(name), text).unwrap();
        words.push(format!("--config={}", folder.path().join(name).display()));
    }
    parse(&words, environment.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())))
}

fn invocation(
    line: &str,
    file: Option<(&str, &str)>,
    environment: &[(&str, &str)],
) -> Invocation<Example> {
    let Parsed::Run(invocation) = run(line, file, environment).unwrap() else {
        panic!("{line} prints a text")
    };
    *invocation
}

fn text(line: &str, file: Option<(&str, &str)>, environment: &[(&str, &str)]) -> String {
    let Parsed::Text(text) = run(line, file, environment).unwrap() else {
        panic!("{line} prints nothing")
    };
    text
}

fn error(line: &str, file: Option<(&str, &str)>) -> String {
    run(line, file, &[]).err().expect("it is wrong").to_string()
}

#[test]
fn later_sources_take_precedence_and_every_value_names_its_source() {
    let file = Some((
        "a.toml",
        "node_id = 3\njoin = true\npeers = ['a', 'b']\n[raft]\nelection_timeout = '2s'\n",
    ));
    let environment =
        [("RAFTGRID_PRESET", "wan"), ("RAFTGRID_NODE_ID", "4"), ("RAFTGRID_JOIN", "false")];
    let settings = invocation("--node-id 5", file, &environment).settings;
    assert_eq!((settings.node_id, settings.preset.as_str(), settings.join), (5, "wan", false));
    assert_eq!(settings.peers, ["a", "b"]);
    assert_eq!(settings.raft_election_timeout, Some(Millis(2_000)));
    let printed = text("--node-id 5 --print-config", file, &environment);
    assert!(printed.contains("node_id = \"5\"  # flag"), "{printed}");
    assert!(printed.contains("preset = \"wan\"  # environment RAFTGRID_PRESET"), "{printed}");
    assert!(printed.contains("a.toml") && !printed.contains("sizes"), "{printed}");
}

#[test]
fn an_empty_variable_counts_as_unset_and_a_default_as_not_given() {
    let settings =
        invocation("", None, &[("RAFTGRID_PRESET", ""), ("RAFTGRID_NODE_ID", "4")]).settings;
    assert_eq!(settings.preset, "lan");
    let given = [origin!(settings.node_id), origin!(settings.preset), origin!(settings.peers)]
        .map(|it| it.is_given());
    assert_eq!(given, [true, false, false]);
}

#[test]
fn an_empty_flag_unsets_a_key_of_the_file() {
    let file = Some(("a.toml", "node_id = 3\npeers = 'a'\nraft.election_timeout = 2\n"));
    let settings = invocation("--peers= --raft-election-timeout=", file, &[]).settings;
    assert!(settings.peers.is_empty() && settings.raft_election_timeout.is_none(), "{settings:?}");
}

#[test]
fn a_repeated_flag_replaces_the_value_unless_it_is_repeatable() {
    let line = "--raft_id 1 --node-id 2 --peers a --peers b,c --size 64KiB --size 1B,2B --join \
                -- run --join";
    let Invocation { settings, command, .. } = invocation(line, None, &[]);
    assert_eq!((settings.node_id, settings.join), (2, true));
    assert_eq!(settings.peers, ["b", "c"]);
    assert_eq!(settings.sizes, [Bytes(64 << 10), Bytes(1), Bytes(2)]);
    assert_eq!(command, ["run", "--join"]);
}

#[test]
fn each_error_is_one_line_that_calls_the_key_as_its_source_does() {
    for (line, file, expected) in [
        ("", None, "`node_id` is not set; give --node-id"),
        ("--node-id x", None, "`node_id` = `x` (flag)"),
        ("", Some(("a.json", r#"{"raft_id": "here"}"#)), "`raft_id` = `here` (file "),
        (
            "",
            Some(("a.json", r#"{"node_idd": 1}"#)),
            "unknown key `node_idd`; did you mean `node_id`?",
        ),
        ("", Some(("a.toml", "node_id = \n")), "failed to parse"),
        ("--node-id 1", Some(("a.toml", "join = 'yes'")), "`join` = `yes`"),
        (
            "--node-id 1 --raft-election-timeout 64KiB",
            None,
            "(flag): invalid duration \"64KiB\" (example: 90s)",
        ),
        ("--node-id 1 --size 0,much", None, "`sizes` = `0,much` (flag): `much`: invalid size"),
    ] {
        let error = error(line, file);
        assert!(error.contains(expected) && !error.contains('\n'), "{line} {file:?}: {error}");
    }
}

#[test]
fn help_and_reference_follow_from_the_doc_comments() {
    let help = text("--help", None, &[]);
    for line in [
        "An example.",
        "Number of this replica [required]",
        "preset [default: lan]",
        "[default: that of --preset]",
    ] {
        assert!(help.contains(line), "{line}: {help}");
    }
    let table = "\
| flag | key | default | meaning |
|---|---|---|---|
| `--node-id N` | `node_id` | required | Number of [this replica](glossary.md#cluster). |
| `--preset NAME` | `preset` | `lan` | Name of the preset. |
| `--raft-election-timeout TIME` | `raft.election_timeout` | that of `--preset` | A timeout. |
| `--join` | `join` | | A switch. |
| `--size SIZE` | `sizes` | | Sizes. |
";
    assert_eq!(reference_table::<Example>(|key| key != "peers"), table);
}
