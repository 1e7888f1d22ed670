//! Encrypted, verified and scheduled backups. `disaster.rs` starts clusters from backups.

use std::fs;
use std::io::Cursor;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use raftgrid_client::Upload;
use serde_json::{Value, json};

use crate::harness::{Child, Cluster, Signal, program, spawn, wait_for};

const SECRET: &str = "the weights of a secret model";

/// A cluster with one artifact, and a directory in which gridctl runs. Its TMPDIR is `tmp`.
struct Site {
    cluster: Cluster,
    home: tempfile::TempDir,
}

impl Site {
    fn new() -> Self {
        let site = Self {
            cluster: Cluster::start(1, &[]),
            home: tempfile::tempdir().expect("a directory"),
        };
        fs::create_dir(site.path("tmp")).expect("writable");
        let upload =
            Upload { name: "model".to_owned(), kind: "file".to_owned(), ..Upload::default() };
        let put = site.cluster.client().put_artifact(
            &upload,
            &mut Cursor::new(SECRET.repeat(10_000).into_bytes()),
            &mut |_, _| (),
        );
        put.expect("the replica runs");
        site
    }

    fn path(&self, name: &str) -> PathBuf {
        self.home.path().join(name)
    }

    /// `gridctl cluster LINE`.
    fn command(&self, line: &str) -> Command {
        let mut command = Command::new(program("gridctl"));
        command
            .arg("cluster")
            .args(line.split(' '))
            .args(["--endpoints", &self.cluster.endpoints().join(",")]);
        command.current_dir(self.home.path()).env("TMPDIR", self.path("tmp"));
        command
    }

    fn succeeds(&self, line: &str) -> String {
        let output = self.command(line).output().expect("gridctl runs");
        assert!(output.status.success(), "{line}: {output:?}");
        String::from_utf8_lossy(&output.stdout).trim().to_owned()
    }

    fn fails(&self, line: &str, expected: &str) {
        let output = self.command(line).output().expect("gridctl runs");
        let errors = String::from_utf8_lossy(&output.stderr);
        assert!(
            !output.status.success() && errors.contains(expected) && errors.lines().count() == 1,
            "{line}: {errors}"
        );
    }

    /// Starts a command that keeps running, and waits until it has printed `text` that many times.
    fn start(&self, line: &str, text: &str, times: usize) -> Child {
        let log = self.cluster.dir.path().join("backup.log");
        fs::write(&log, "").expect("writable");
        let process = spawn(&mut self.command(line), &log);
        wait_for(text, || {
            (fs::read_to_string(&log).ok()?.matches(text).count() >= times).then_some(())
        });
        process
    }

    /// The names in a directory that `ls` shows.
    fn list(&self, folder: &str) -> Vec<String> {
        let entries = fs::read_dir(self.path(folder)).expect("a directory").flatten();
        let mut names: Vec<String> =
            entries.map(|entry| entry.file_name().to_string_lossy().into_owned()).collect();
        names.retain(|name| !name.starts_with('.'));
        names.sort();
        names
    }
}

fn mode(path: &Path) -> u32 {
    fs::metadata(path).expect("it exists").permissions().mode() & 0o777
}

fn shows_secret(bytes: &[u8]) -> bool {
    bytes.windows(SECRET.len()).any(|window| window == SECRET.as_bytes())
}

#[test]
fn an_encrypted_backup_opens_with_each_of_its_keys_and_no_other() {
    let site = Site::new();
    let [anna, ben, _] =
        ["anna", "ben", "eve"].map(|name| site.succeeds(&format!("backup-key {name}.key")));
    assert_eq!(mode(&site.path("anna.key")), 0o600);
    site.fails("backup-key anna.key", "failed to create anna.key");
    site.fails("backup b.tar.age", "needs both");
    site.fails(&format!("backup b.tar --recipient {anna}"), "needs both");
    site.fails("backup b.tar.age --recipient age1x", "invalid public key");

    // A killed process has left plain text.
    fs::create_dir_all(site.path("tmp/gridctl-scratch-killed/backup")).expect("writable");
    site.succeeds(&format!("backup --recipient {anna} --recipient {ben} b.tar.age"));
    assert_eq!(site.list("."), ["anna.key", "b.tar.age", "ben.key", "eve.key", "tmp"]);
    assert!(!shows_secret(&fs::read(site.path("b.tar.age")).expect("readable")));
    site.succeeds("verify-backup b.tar.age --identity anna.key");
    site.succeeds("restore b.tar.age --identity ben.key --into new --peers 1=a:1/a:2");
    site.fails("verify-backup b.tar.age --identity eve.key", "is encrypted for another key");
    site.fails("verify-backup b.tar.age", "try: --identity");
    assert_eq!(site.list("tmp"), Vec::<String>::new());

    match Command::new("age")
        .args(["-d", "-i", "ben.key", "b.tar.age"])
        .current_dir(site.home.path())
        .output()
    {
        Ok(output) => assert!(
            output.status.success() && shows_secret(&output.stdout),
            "age failed to decrypt it"
        ),
        Err(_) => println!("skipped the check with the program age, which is not installed"),
    }
}

#[test]
fn verification_refuses_a_damaged_backup_with_one_line() {
    let site = Site::new();
    let key = site.succeeds("backup-key key");
    site.succeeds(&format!("backup b.tar.age --recipient {key}"));
    let good = fs::read(site.path("b.tar.age")).expect("readable");
    let mut flipped = good.clone();
    flipped[good.len() / 2] ^= 1;
    for bad in [&good[..40], &good[..good.len() / 2], &good[..good.len() - 1], &flipped[..]] {
        fs::write(site.path("bad.tar.age"), bad).expect("writable");
        site.fails(
            "verify-backup bad.tar.age --identity key",
            "bad.tar.age is truncated or corrupt",
        );
    }

    // Every listed file has its checksum here. Only the state shows that the manifest is wrong.
    site.succeeds("backup folder");
    site.succeeds("verify-backup folder");
    let path = site.path("folder/manifest.json");
    let good: Value = serde_json::from_slice(&fs::read(&path).expect("readable")).expect("JSON");
    for (field, value, expected) in [
        ("artifacts", json!([]), "is missing"),
        ("state_digest", json!("00"), "its digest differs"),
        ("index", json!(1_000_000), "failed to restore it"),
    ] {
        let mut bad = good.clone();
        bad[field] = value;
        fs::write(&path, bad.to_string()).expect("writable");
        site.fails("verify-backup folder", expected);
    }
}

#[test]
fn a_schedule_keeps_the_newest_backups_and_deletes_nothing_while_it_fails() {
    let site = Site::new();
    let key = site.succeeds("backup-key key");
    let schedule = |every: &str, keep: u32| {
        format!("backup all --recipient {key} --every {every} --keep {keep}")
    };
    site.fails(&schedule("1h", 0), "more than 0");
    fs::create_dir(site.path("all")).expect("writable");
    fs::write(site.path("all/mine.tar"), "not from the schedule").expect("writable");

    let mut running =
        site.start(&format!("{} --metrics-file b.prom", schedule("1ms", 2)), "has everything", 3);
    site.fails(&schedule("1ms", 2), "failed to lock all");
    running.kill();
    let mut names = site.list("all");
    assert_eq!(names.pop().as_deref(), Some("mine.tar"));
    // The kill may come between a new backup and the deletion of an old one.
    assert!(matches!(names.len(), 2 | 3) && !names[0].starts_with("backup-000001-"), "{names:?}");
    for name in &names {
        site.succeeds(&format!("verify-backup all/{name} --identity key"));
    }
    let metrics = fs::read_to_string(site.path("b.prom")).expect("readable");
    assert!(
        metrics.contains("raftgrid_backup_last_success_seconds{folder=\"all\"} 1"),
        "{metrics}"
    );
    assert_eq!(mode(&site.path("b.prom")), 0o644);

    let before = site.list("all");
    site.cluster.kill(0);
    let mut running =
        site.start(&format!("{} --timeout 100ms", schedule("1ms", 1)), "the backup failed", 2);
    running.signal(Signal::TERM).expect("it runs");
    wait_for("its end", || running.exit_status());
    assert_eq!(site.list("all"), before);
}
