//! Runs `gridctl` in a folder of its own, and compares whole outputs with a snapshot.
//!
//! To accept new outputs, run the tests with `INSTA_UPDATE=always` and read the diff.

use std::cell::RefCell;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::time::{Duration, Instant};

use serde_json::Value;

pub const GRIDCTL: &str = env!("CARGO_BIN_EXE_gridctl");

/// What differs between two runs, and what a snapshot has in its place.
const FILTERS: [(&str, &str); 10] = [
    (r"127\.0\.0\.1:\d{4,5}", "[ADDRESS]"),
    (r"\d[\d,.]* (ms|s|min)\b", "[TIME]"),
    (r"(?m)^ +\[TIME\]", "  [TIME]"),
    // The last error of a call, and the round that misses a deadline, depend on the load.
    (r"within \[TIME\] \(.*\); try:", "within [TIME] ([CAUSE]); try:"),
    (r"paused: round \d+", "paused: round [N]"),
    // So does the order in which workers register.
    ("worker-2, worker-1", "worker-1, worker-2"),
    // And whether a task lives long enough for a sample of its memory.
    (r", up to [\d.]+ \w+ of memory", ""),
    (r"\b[0-9a-f]{16}\b", "[ID]"),
    (r"/[^ ]*/\.tmp\w+", "[FOLDER]"),
    (r"(?m) +$", ""),
];

pub fn checkout() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..").canonicalize().expect("the checkout")
}

/// Returns the Python that RAFTGRID_PYTHON names, or that of `.venv`, or that of the machine.
pub fn python() -> PathBuf {
    let of_checkout = checkout().join(".venv/bin/python");
    match std::env::var_os("RAFTGRID_PYTHON") {
        Some(named) => named.into(),
        None if of_checkout.is_file() => of_checkout,
        None => "python3".into(),
    }
}

/// The arguments of a command: a line that is split at spaces, or a list.
pub trait Words {
    fn words(&self) -> Vec<&str>;
}

impl Words for str {
    fn words(&self) -> Vec<&str> {
        self.split(' ').collect()
    }
}

impl Words for String {
    fn words(&self) -> Vec<&str> {
        self.as_str().words()
    }
}

impl<const N: usize> Words for [&str; N] {
    fn words(&self) -> Vec<&str> {
        self.to_vec()
    }
}

impl Words for Vec<&str> {
    fn words(&self) -> Vec<&str> {
        self.clone()
    }
}

/// A folder, and the dev cluster in it. Both end when the value is dropped.
pub struct Dev {
    pub folder: tempfile::TempDir,
    transcript: RefCell<String>,
}

impl Dev {
    /// Starts no cluster.
    pub fn new() -> Self {
        let controld = Path::new(GRIDCTL).with_file_name("controld");
        assert!(controld.is_file(), "controld is not built; try: cargo build");
        Self {
            folder: tempfile::tempdir().expect("a temporary directory"),
            transcript: RefCell::default(),
        }
    }

    pub fn up(replicas: u32, workers: u32) -> Self {
        let dev = Self::new();
        let line = format!("dev up --detach --replicas {replicas} --workers {workers} --python");
        let up = dev.command(&line).arg(python()).output().expect("it starts");
        assert!(up.status.success(), "{up:?}");
        // The cluster may refuse commands right after its start.
        wait_for("the cluster to accept a command", || dev.run("queue put first").status.success());
        dev.ok("queue rm first");
        dev
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    pub fn write(&self, name: &str, text: impl ToString) {
        std::fs::write(self.path(name), text.to_string()).expect("writable");
    }

    pub fn command(&self, line: &(impl Words + ?Sized)) -> Command {
        let mut command = Command::new(GRIDCTL);
        command
            .args(line.words())
            .current_dir(self.folder.path())
            .env_remove("RAFTGRID_ENDPOINTS")
            .env_remove("RAFTGRID_ACCESS")
            .env("XDG_CONFIG_HOME", self.folder.path())
            .env("XDG_DATA_HOME", self.path("data"))
            .env("PYTHONPATH", checkout().join("ml-code/src"))
            .stdin(Stdio::null());
        command
    }

    pub fn run(&self, line: &(impl Words + ?Sized)) -> Output {
        self.command(line).output().expect("it starts")
    }

    /// Returns the standard output of a command that must succeed.
    pub fn ok(&self, line: &(impl Words + ?Sized)) -> String {
        let output = self.run(line);
        assert!(output.status.success(), "{:?}: {output:?}", line.words());
        String::from_utf8(output.stdout).expect("UTF-8")
    }

    /// Returns the JSON of a command that must succeed.
    pub fn json(&self, line: &(impl Words + ?Sized)) -> Value {
        let words = [line.words(), vec!["--output", "json"]].concat();
        serde_json::from_str(&self.ok(&words)).expect("it prints JSON")
    }

    /// Runs a command, and adds it to the transcript with all that it prints and its exit status.
    pub fn show(&self, line: &(impl Words + ?Sized)) {
        self.record(&line.words().join(" "), &self.run(line));
    }

    /// Adds the output of a command to the transcript. Lines of standard error begin with `!`.
    pub fn record(&self, line: &str, output: &Output) {
        let mut transcript = self.transcript.borrow_mut();
        *transcript += &format!("$ gridctl {line}\n{}", String::from_utf8_lossy(&output.stdout));
        transcript.extend(
            String::from_utf8_lossy(&output.stderr).lines().map(|line| format!("! {line}\n")),
        );
        *transcript += &format!("({})\n\n", output.status);
    }

    /// Compares the transcript with `snapshots/NAME.snap`.
    pub fn check_transcript(&self, name: &str) {
        let settings = &mut insta::Settings::clone_current();
        settings.set_filters(Vec::from(FILTERS));
        settings.set_prepend_module_to_snapshot(false);
        settings.set_omit_expression(true);
        settings.bind(|| insta::assert_snapshot!(name, self.transcript.take()));
    }
}

impl Drop for Dev {
    fn drop(&mut self) {
        // It may be down already.
        let _status = self.run("dev down");
    }
}

/// Waits until `look` is true. The time limit only ends a hang.
pub fn wait_for(what: &str, mut look: impl FnMut() -> bool) {
    let begin = Instant::now();
    while !look() {
        assert!(begin.elapsed() < Duration::from_secs(120), "timeout: {what}");
        std::thread::sleep(Duration::from_millis(20));
    }
}
