//! `--check-config` of controld and workerd: it agrees with a start, and changes nothing.

use std::net::TcpListener;
use std::path::Path;

use crate::command_line::run;
use crate::harness::{Cluster, certs};

const REPLICA: &str =
    "--node-id 1 --cluster-name test --bootstrap --preset local --data-dir new/data";
const TLS: &str =
    "--tls-cert certs/node-1.pem --tls-key certs/node-1-key.pem --tls-ca certs/ca.pem";

/// Runs a check in `folder`, and returns its exit status and its only line. The check must not add
/// anything to the folder.
fn check(daemon: &str, folder: &Path, line: &str) -> (Option<i32>, String) {
    let count = || std::fs::read_dir(folder).expect("readable").count();
    let before = count();
    let output = run(daemon, folder, &format!("{line} --check-config"));
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    assert_eq!(text.lines().count(), 1, "{daemon} {line}: {text}");
    assert_eq!(count(), before, "{daemon} {line} created a file");
    (output.status.code(), text)
}

#[test]
fn valid_settings_pass_without_a_file_or_a_port() {
    let folder = tempfile::tempdir().expect("a folder");
    certs::create(&folder.path().join("certs"), "1");
    let listeners = [(); 3].map(|()| TcpListener::bind("127.0.0.1:0").expect("a free port"));
    let [taken, raft, http] =
        [0, 1, 2].map(|index: usize| listeners[index].local_addr().expect("it is bound"));
    let ports = format!("--client-addr {taken} --raft-addr {raft} --http-addr {http}");
    for (daemon, line) in [
        ("controld", format!("{REPLICA} {TLS} {ports} --log new.log --with-worker")),
        ("workerd", format!("--dir new/worker --log new.log --endpoints {taken}")),
    ] {
        assert_eq!(
            check(daemon, folder.path(), &line),
            (Some(0), format!("{daemon}: the settings are valid\n"))
        );
    }
}

#[test]
fn settings_that_end_a_start_fail_the_check_with_exit_status_2() {
    let folder = tempfile::tempdir().expect("a folder");
    certs::create(&folder.path().join("certs"), "1,2");
    std::fs::write(folder.path().join("file"), "").expect("writable");
    std::fs::write(folder.path().join("worker.toml"), "python = '/none/python'").expect("writable");
    std::os::unix::fs::symlink("unmounted/disk", folder.path().join("link")).expect("writable");
    let replica = |more: &str| ("controld", format!("{REPLICA} {more}"));
    let worker = |more: &str| ("workerd", format!("--dir new/worker {more}"));
    for ((daemon, line), words) in [
        (replica("--preset fast"), "presets are local, lan and wan"),
        (replica(&format!("{TLS} --tls-ca none.pem")), "`tls.ca` = `none.pem`"),
        (replica(&format!("{TLS} --tls-key certs/node-2-key.pem")), "it is not the key"),
        (replica(&format!("{TLS} --node-id 2")), "this replica is node-2.test"),
        (replica("--data-dir file/data"), "`data_dir` = `file/data`"),
        (replica("--data-dir link"), "`data_dir` = `link`"),
        (replica("--log none/log"), "`log` = `none/log`"),
        (replica("--worker-config worker.toml"), "failed to use the interpreter"),
        (worker("--slots many"), "`slots` = `many`"),
        (worker("--dir file"), "`dir` = `file`"),
        (worker("--log certs"), "`log` = `certs`"),
        (worker("--python /none/python"), "failed to use the interpreter"),
        (worker("--join none.json"), "failed to use the access file none.json"),
        (worker("--task-user no-such-user"), "`task_user` = `no-such-user`"),
        (worker("--endpoints nowhere"), "invalid endpoints"),
    ] {
        let (status, text) = check(daemon, folder.path(), &line);
        assert!(
            status == Some(2) && text.starts_with(daemon) && text.contains(words),
            "{daemon} {line}: {text}"
        );
        assert!(!run(daemon, folder.path(), &line).status.success(), "{daemon} {line} starts");
    }
}

#[test]
fn two_ports_with_one_address_fail_the_check() {
    let folder = tempfile::tempdir().expect("a folder");
    for flag in ["--raft-addr", "--http-addr"] {
        let line = format!("{REPLICA} --client-addr 127.0.0.1:7 {flag} 127.0.0.1:7");
        let (status, text) = check("controld", folder.path(), &line);
        assert!(status == Some(2) && text.contains("can't listen twice"), "{flag}: {text}");
    }
}

#[test]
fn the_directory_of_a_running_replica_passes_only_with_its_own_settings() {
    let cluster = Cluster::start(1, &[]);
    let with = |more: &[&str]| {
        let output =
            cluster.command(0).arg("--check-config").args(more).output().expect("it starts");
        (output.status.code(), String::from_utf8_lossy(&output.stderr).into_owned())
    };
    assert_eq!(with(&[]), (Some(0), String::new()));
    let (status, text) = with(&["--cluster-name", "other"]);
    assert!(status == Some(2) && text.contains("belongs to cluster"), "{text}");
}
