//! Errors in the daemons' flags and settings: one line on standard error and exit status 2, before
//! any file is created.

use std::process::{Command, Output};

use crate::harness::{Cluster, program, spawn, wait_for};

pub fn run(daemon: &str, folder: &std::path::Path, line: &str) -> Output {
    let mut command = Command::new(program(daemon));
    command.args(line.split(' ')).current_dir(folder);
    for name in ["RAFTGRID_PYTHON", "RAFTGRID_ENDPOINTS"] {
        command.env_remove(name);
    }
    command.output().expect("it starts")
}

/// The program, its arguments, and a part of its error.
const USAGE_ERRORS: &[(&str, &str, &str)] = &[
    (
        "controld",
        "--data-dri d",
        "controld: unknown flag `--data-dri`; try: --data-dir (see controld --help)",
    ),
    ("controld", "start", "controld: unknown argument `start`; try: controld --help"),
    ("controld", "--config torn.json", "failed to parse torn.json"),
    ("controld", "--config none.toml", "check the path of the settings file"),
    ("controld", "--config odd.toml", "unknown key `node_idd`; did you mean `node_id`?"),
    (
        "controld",
        "--node-id 1 --data-dir d --bootstrap --preset fast",
        "presets are local, lan and wan",
    ),
    (
        "controld",
        "--node-id 1 --data-dir d --bootstrap --log-level loud",
        "levels are trace, debug",
    ),
    (
        "controld",
        "--node-id 1 --data-dir d --bootstrap --worker-config none.toml",
        "failed to read none.toml",
    ),
    ("controld", "--node-id 1 --data-dir d --bootstrap --client-addr 10.0.0.1:4", "--insecure"),
    (
        "controld",
        "--node-id 1 --data-dir d --bootstrap --raft-addr 10.0.0.1:4",
        "set tls.cert, tls.key and tls.ca",
    ),
    (
        "controld",
        "--node-id 1 --data-dir d --bootstrap --tls-key k.pem",
        "`tls.key` = `k.pem` (flag): it needs `tls.cert`, too",
    ),
    ("workerd", "--dri d", "workerd: unknown flag `--dri`; try: --dir (see workerd --help)"),
    ("workerd", "--slots 1", "give --dir"),
    ("workerd", "--dir d --slots many", "`slots` = `many`"),
    ("workerd", "--dir d --log-level loud", "levels are trace, debug"),
    ("workerd", "--dir d --log-format xml", "one of full, compact, json"),
    ("workerd", "--dir d --log-keep 256", "expected 0 to 255"),
    (
        "controld",
        "--node-id 1 --data-dir d --bootstrap --log-max-size big",
        "`log_max_size` = `big`",
    ),
];

#[test]
fn each_usage_error_is_one_line_with_exit_status_2() {
    let folder = tempfile::tempdir().expect("a folder");
    std::fs::write(folder.path().join("torn.json"), "{\"node_id\": ").expect("writable");
    std::fs::write(folder.path().join("odd.toml"), "node_idd = 1\n").expect("writable");
    for &(daemon, line, words) in USAGE_ERRORS {
        let output = run(daemon, folder.path(), line);
        let text = String::from_utf8_lossy(&output.stderr).into_owned();
        assert_eq!(
            (output.status.code(), text.lines().count()),
            (Some(2), 1),
            "{daemon} {line}: {text}"
        );
        assert!(text.contains(words) && text.starts_with(daemon), "{daemon} {line}: {text}");
    }
    assert!(!folder.path().join("d").exists(), "nothing was created");
    for daemon in ["controld", "workerd"] {
        for line in ["--help", "--version"] {
            let output = run(daemon, folder.path(), line);
            assert!(
                output.status.success() && !output.stdout.is_empty() && output.stderr.is_empty(),
                "{daemon} {line}"
            );
        }
    }
}

#[test]
fn both_daemons_write_json_logs_and_rotate_them() {
    let cluster = Cluster::prepare(1, &[]);
    let folder = cluster.dir.path();
    let mut workerd = Command::new(program("workerd"));
    workerd.args(["--endpoints", &cluster.replicas[0].client, "--dir"]).arg(folder.join("worker"));
    let mut running = Vec::new();
    for (name, mut command) in [("controld", cluster.command(0)), ("workerd", workerd)] {
        command.args(["--log-format", "json", "--log-level", "info", "--log-max-size", "1B"]);
        command.arg("--log").arg(folder.join(format!("{name}.jsonl")));
        running.push(spawn(&mut command, &folder.join(format!("{name}.out"))));
        let rotated = folder.join(format!("{name}.jsonl.1"));
        let text = wait_for("a rotated log", || std::fs::read_to_string(&rotated).ok());
        let line: serde_json::Value = serde_json::from_str(&text).expect("one line of JSON");
        assert!(line["msg"].is_string(), "{name}: {text}");
    }
}

#[test]
fn an_unknown_crash_point_is_a_usage_error() {
    let folder = tempfile::tempdir().expect("a folder");
    for (daemon, line, point, words) in [
        (
            "controld",
            "--node-id 1 --data-dir d --bootstrap",
            "log.sinced",
            "`log.sinced` is no crash point",
        ),
        (
            "controld",
            "--node-id 1 --data-dir d --bootstrap",
            "gradient.acked",
            "gradient.acked is a crash point of workerd",
        ),
        (
            "controld",
            "--node-id 1 --data-dir d --bootstrap",
            "log.synced:0",
            "`0` is no count of 1 or more",
        ),
        ("workerd", "--dir d", "log.synced:3", "log.synced is a crash point of controld"),
    ] {
        let mut command = Command::new(program(daemon));
        command.args(line.split(' ')).current_dir(folder.path()).env("RAFTGRID_CRASH_AT", point);
        let output = command.output().expect("it starts");
        let text = String::from_utf8_lossy(&output.stderr).into_owned();
        assert_eq!(
            (output.status.code(), text.lines().count()),
            (Some(2), 1),
            "{daemon} {point}: {text}"
        );
        assert!(text.contains(words) && text.starts_with(daemon), "{daemon} {point}: {text}");
    }
    assert!(!folder.path().join("d").exists(), "nothing was created");
}

#[test]
fn an_unusable_certificate_is_one_line_with_the_setting_and_the_file() {
    let folder = tempfile::tempdir().expect("a folder");
    let certs = folder.path().join("certs");
    crate::harness::certs::create(&certs, "1,2");
    std::fs::write(
        folder.path().join("n.toml"),
        "[tls]\ncert = 'certs/node-1.pem'\nca = 'certs/ca.pem'\n",
    )
    .expect("writable");
    let start = |key: &str, more: &str| {
        let line = format!(
            "--config n.toml --cluster-name test --bootstrap --data-dir d --tls-key {key} {more}"
        );
        run("controld", folder.path(), &line)
    };
    for (key, more, words) in [
        ("none.pem", "--node-id 1", "failed to use `tls.key` = `none.pem`: No such file"),
        (
            "certs/node-2-key.pem",
            "--node-id 1",
            "`tls.key` = `certs/node-2-key.pem`: it is not the key",
        ),
        (
            "certs/node-1-key.pem",
            "--node-id 2",
            "`tls.cert` = `certs/node-1.pem`: this replica is node-2.test",
        ),
        // Certificates allow an address other than loopback, so the error is about the missing
        // file.
        ("none.pem", "--node-id 1 --raft-addr 10.0.0.1:4", "failed to use `tls.key`"),
    ] {
        let output = start(key, more);
        let text = String::from_utf8_lossy(&output.stderr).into_owned();
        let lines: Vec<&str> = text.lines().filter(|line| line.starts_with("controld: ")).collect();
        assert!(lines.len() == 1 && lines[0].contains(words), "{more}: {text}");
        assert_eq!(output.status.code(), Some(1), "{text}");
    }
    assert!(!folder.path().join("d").exists(), "nothing was created");
    let printed = start("certs/node-1-key.pem", "--node-id 1 --print-config");
    let printed = String::from_utf8_lossy(&printed.stdout).into_owned();
    assert!(printed.contains("tls.key = \"certs/node-1-key.pem\"  # flag"), "{printed}");
    assert!(printed.contains("tls.cert = \"certs/node-1.pem\"  # file n.toml"), "{printed}");
}
