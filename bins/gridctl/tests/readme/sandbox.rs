//! Runs commands of the documentation in a temporary folder.

use std::io::{BufRead, BufReader, Read};
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use crate::markdown::{Block, checkout};

const PROGRAMS: [&str; 6] =
    ["gridctl", "controld", "workerd", "raftgrid-chaos", "raftgrid-bench", "raftgrid-sim"];
/// Marks a command that is entered while the one before it runs.
const IN_ANOTHER_TERMINAL: &str = "# in another terminal";

/// A folder that looks like a checkout after `make build`. Dropping it stops the dev cluster
/// that was started in it.
pub struct Sandbox {
    folder: tempfile::TempDir,
    /// The `export` commands so far. They apply to all later commands.
    exports: String,
}

/// The folder of the built programs.
fn programs() -> PathBuf {
    Path::new(env!("CARGO_BIN_EXE_gridctl")).parent().expect("a program is in a folder").to_owned()
}

/// Returns the Python interpreter with ml-code's packages: that of `.venv`, or RAFTGRID_PYTHON.
pub fn python() -> PathBuf {
    std::env::var_os("RAFTGRID_PYTHON")
        .map_or_else(|| checkout().join(".venv/bin/python"), PathBuf::from)
}

impl Sandbox {
    pub fn new(python: &Path) -> Self {
        let controld = programs().join("controld");
        assert!(controld.is_file(), "controld is not built; try: cargo build");
        let folder = tempfile::tempdir().expect("a temporary directory");
        let ml_code = checkout().join("ml-code").canonicalize().expect("the checkout has ml-code");
        symlink(ml_code, folder.path().join("ml-code")).expect("writable");
        // Link to the environment's own path. Python finds its packages by that path.
        let environment = python.parent().and_then(Path::parent).expect("ENVIRONMENT/bin/python");
        symlink(std::path::absolute(environment).expect("a path"), folder.path().join(".venv"))
            .expect("writable");
        Self { folder, exports: String::new() }
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    pub fn write(&self, name: &str, text: &str) {
        let path = self.path(name);
        std::fs::create_dir_all(path.parent().expect("it is in the folder")).expect("writable");
        std::fs::write(path, text).expect("writable");
    }

    /// Applies an `export` command to all later commands.
    pub fn export(&mut self, command: &str) {
        self.exports.push_str(&format!("{command}\n"));
    }

    pub fn shell(&self, command: &str) -> Command {
        let path = std::env::var("PATH").unwrap_or_default();
        let mut shell = Command::new("sh");
        shell
            .args(["-c", &format!("{}{command}", self.exports)])
            .current_dir(self.folder.path())
            .env("PATH", format!("{}:{path}", programs().display()))
            .env_remove("RAFTGRID_ENDPOINTS")
            .env_remove("RAFTGRID_ACCESS")
            .env("XDG_CONFIG_HOME", self.folder.path())
            .env("XDG_DATA_HOME", self.folder.path().join("data"))
            .env_remove("VIRTUAL_ENV")
            .env("PYTHONPATH", self.path("ml-code/src"))
            // As on a worker, so that a script computes the same bits alone.
            .env("OPENBLAS_NUM_THREADS", "1")
            .stdin(Stdio::null());
        shell
    }

    /// Runs a command that must succeed. Returns what it printed.
    pub fn run(&self, command: &str) -> String {
        let output = self.shell(command).output().expect("sh runs");
        let printed = String::from_utf8_lossy(&output.stdout).into_owned();
        assert!(
            output.status.success(),
            "{command}: {}{printed}",
            String::from_utf8_lossy(&output.stderr)
        );
        printed
    }

    /// Runs two commands, which must succeed. `second` starts when the first one has printed a line
    /// about a round.
    fn run_both(&self, first: &str, second: &str) -> String {
        let mut child = self.shell(first).stdout(Stdio::piped()).spawn().expect("sh runs");
        let mut output = BufReader::new(child.stdout.take().expect("piped"));
        let mut printed = String::new();
        let mut read = 1;
        while read > 0 && !printed.lines().last().is_some_and(|line| line.starts_with("round")) {
            read = output.read_line(&mut printed).expect("UTF-8");
        }
        if read > 0 {
            self.run(second);
        }
        output.read_to_string(&mut printed).expect("UTF-8");
        let status = child.wait().expect("it is a child of this process");
        assert!(read > 0 && status.success(), "{first}: {status}\n{printed}");
        printed
    }

    /// Runs a shell block. Returns what its commands printed.
    pub fn run_block(&mut self, block: &Block) -> String {
        let mut printed = String::new();
        let mut commands = block.commands().into_iter().peekable();
        while let Some(command) = commands.next() {
            if command.starts_with("export ") {
                self.export(&command);
            } else if let Some(second) = commands.next_if(|next| next.contains(IN_ANOTHER_TERMINAL))
            {
                printed.push_str(&self.run_both(&command, &second));
            } else {
                printed.push_str(&self.run(&command));
            }
        }
        printed
    }
}

impl Drop for Sandbox {
    fn drop(&mut self) {
        // Fails if no cluster was started.
        let _ = self.shell("gridctl dev down").output();
    }
}

/// Checks that a program of this project has the verbs and flags of a command line, by running the
/// line with `--help`. Ignores other programs.
pub fn check_usage(page: &str, line: &str) {
    let line =
        line.strip_prefix("ExecStart=").unwrap_or(line).split(" #").next().unwrap_or_default();
    let (program, arguments) = line.split_once(' ').unwrap_or((line, ""));
    let name = program.rsplit('/').next().unwrap_or_default();
    if !PROGRAMS.contains(&name) {
        return;
    }
    // The words after `--` belong to another program.
    let mut arguments = arguments.split(" -- ").next().unwrap_or_default();
    // So do the script of `gridctl torchrun` and the words after it.
    if arguments.starts_with("torchrun ") {
        let script = arguments.split(' ').find(|word| word.ends_with(".py"));
        arguments = script.and_then(|it| arguments.split(it).next()).unwrap_or(arguments);
    }
    let output = Command::new("sh")
        .args(["-c", &format!("'{}' {arguments} --help", programs().join(name).display())])
        .stdin(Stdio::null())
        .output()
        .expect("sh runs");
    let error = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{page} has a wrong command: {line}\n{error}");
}
