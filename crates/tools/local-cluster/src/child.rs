//! A process that ends with its owner. It is always signalled by its id, never by its name.

use std::ffi::OsStr;
use std::fs::File;
use std::io;
use std::path::Path;
use std::process::{Command, ExitStatus, Stdio};

pub use rustix::process::Signal;
use rustix::process::{Pid, kill_process};

use crate::limits::LOG_LINES_SHOWN;

/// A child process. Dropping this value kills it.
pub struct Child(std::process::Child);

impl Child {
    /// Starts the process. Appends its output to `log`.
    pub fn start(command: &mut Command, log: &Path) -> io::Result<Self> {
        spawn(command, log).map(Self)
    }

    pub fn id(&self) -> u32 {
        self.0.id()
    }

    /// Sends SIGKILL, which also ends a stopped process, and waits for the end.
    pub fn kill(&mut self) {
        // Both calls fail only if the process has already ended.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }

    pub fn signal(&self, signal: Signal) -> io::Result<()> {
        Ok(kill_process(Pid::from_child(&self.0), signal)?)
    }

    /// Returns the exit status if the process has ended.
    pub fn exit_status(&mut self) -> Option<ExitStatus> {
        self.0.try_wait().ok().flatten()
    }
}

impl Drop for Child {
    fn drop(&mut self) {
        self.kill();
    }
}

/// Starts a process that may outlive this one. Appends its output to `log`.
pub fn spawn(command: &mut Command, log: &Path) -> io::Result<std::process::Child> {
    let about = |path: &Path, error: io::Error| {
        io::Error::new(error.kind(), format!("{}: {error}", path.display()))
    };
    let output =
        File::options().create(true).append(true).open(log).map_err(|error| about(log, error))?;
    let child = command.stdin(Stdio::null()).stderr(output.try_clone()?).stdout(output).spawn();
    child.map_err(|error| about(Path::new(command.get_program()), error))
}

/// Returns a command that runs `program` below `wrapper`, which may be empty.
pub fn wrapped(wrapper: &[String], program: impl AsRef<OsStr>) -> Command {
    let Some((first, rest)) = wrapper.split_first() else { return Command::new(program) };
    let mut command = Command::new(first);
    command.args(rest).arg(program);
    command
}

/// Returns the last lines of a log, with the file's name.
pub fn tail(log: &Path) -> String {
    let text = std::fs::read_to_string(log).unwrap_or_default();
    let lines: Vec<&str> = text.lines().collect();
    format!(
        "--- end of {}\n{}\n",
        log.display(),
        lines[lines.len().saturating_sub(LOG_LINES_SHOWN)..].join("\n")
    )
}
