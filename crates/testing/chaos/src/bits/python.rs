//! Kills the Python processes of tasks: with SIGKILL at any time, or at a named point in the
//! process.
//!
//! For the latter, the harness creates a file in the directory `orders`. The first process that
//! reaches the point takes the file and kills itself.

use std::fmt;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use rustix::process::{Pid, Signal, kill_process};

/// The module that looks for these files. Python imports it before the script.
const HOOK: &str = include_str!("sitecustomize.py");
/// This environment variable marks the processes of tasks.
const TASK_MARK: &str = "RAFTGRID_TASK_API=";

/// A point at which a Python process can kill itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum PythonPoint {
    /// It has loaded the round's model.
    Loaded,
    /// It has computed the gradient but sent nothing.
    BeforePush,
    /// It has begun to send the gradient, and has no answer.
    Uploading,
    /// It has received the Ack.
    Pushed,
    /// It has loaded the model of a step that it replays.
    Replaying,
    /// The ledger has its gradient, and only the script has the state after it.
    BeforeKeep,
}

impl PythonPoint {
    /// Every script reaches these.
    pub const OF_STEPS: [PythonPoint; 4] =
        [Self::Loaded, Self::BeforePush, Self::Uploading, Self::Pushed];
    /// These need a script with a large state.
    pub const OF_STATES: [PythonPoint; 2] = [Self::Replaying, Self::BeforeKeep];
    pub const ALL: [PythonPoint; 6] = [
        Self::Loaded,
        Self::BeforePush,
        Self::Uploading,
        Self::Pushed,
        Self::Replaying,
        Self::BeforeKeep,
    ];
}

impl fmt::Display for PythonPoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Loaded => "python.loaded",
            Self::BeforePush => "python.before-push",
            Self::Uploading => "python.uploading",
            Self::Pushed => "python.pushed",
            Self::Replaying => "python.replaying",
            Self::BeforeKeep => "python.before-keep",
        })
    }
}

/// The directory in which the Python processes of a run look for kill orders.
pub struct KillOrders {
    folder: PathBuf,
}

impl KillOrders {
    /// Creates the directory and writes the module to it.
    pub fn new(folder: PathBuf) -> Result<Self> {
        for part in ["orders", "taken"] {
            fs::create_dir_all(folder.join(part))
                .with_context(|| format!("failed to make {}", folder.display()))?;
        }
        fs::write(folder.join("sitecustomize.py"), HOOK)
            .context("failed to write the Python module")?;
        Ok(Self { folder })
    }

    /// Returns the directory, which must be in `PYTHONPATH`.
    pub fn folder(&self) -> &Path {
        &self.folder
    }

    /// Makes the next process that reaches `point` kill itself.
    pub fn give(&self, point: PythonPoint) -> Result<()> {
        fs::write(self.folder.join("orders").join(point.to_string()), "")
            .context("failed to write a kill order")
    }

    /// Returns how many processes have killed themselves at `point`.
    pub fn taken(&self, point: PythonPoint) -> u64 {
        let Ok(entries) = fs::read_dir(self.folder.join("taken")) else { return 0 };
        let prefix = format!("{point}.");
        let names = entries.filter_map(|entry| entry.ok()?.file_name().into_string().ok());
        names.filter(|name| name.starts_with(&prefix)).count() as u64
    }
}

/// Returns the parent of a process, or `None` if the process has ended.
fn parent(pid: i32) -> Option<i32> {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    // The name in parentheses may contain anything. The state and the parent follow it (see
    // proc(5)).
    stat.rsplit_once(')')?.1.split_ascii_whitespace().nth(1)?.parse().ok()
}

/// Returns the process ids of the tasks that `worker` started, or of the ranks of a task.
pub fn tasks_of(worker: u32) -> Vec<i32> {
    let Ok(entries) = fs::read_dir("/proc") else { return Vec::new() };
    let pids = entries.filter_map(|entry| entry.ok()?.file_name().to_str()?.parse::<i32>().ok());
    let of_task = |pid: &i32| {
        let environment = fs::read(format!("/proc/{pid}/environ")).unwrap_or_default();
        environment
            .split(|byte| *byte == 0)
            .any(|variable| variable.starts_with(TASK_MARK.as_bytes()))
    };
    pids.filter(|pid| parent(*pid) == i32::try_from(worker).ok()).filter(of_task).collect()
}

/// Kills a process. Returns false if it has already ended.
pub fn kill(pid: i32) -> bool {
    signal(pid, Signal::KILL)
}

/// Sends a signal to a process. Returns false if it has already ended.
pub fn signal(pid: i32, signal: Signal) -> bool {
    Pid::from_raw(pid).is_some_and(|pid| kill_process(pid, signal).is_ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_order_is_counted_only_after_a_process_took_it() {
        let folder = tempfile::tempdir().expect("a folder");
        let kill_orders = KillOrders::new(folder.path().to_owned()).expect("writable");
        kill_orders.give(PythonPoint::Pushed).expect("writable");
        assert_eq!(kill_orders.taken(PythonPoint::Pushed), 0);
        fs::rename(
            folder.path().join("orders/python.pushed"),
            folder.path().join("taken/python.pushed.77"),
        )
        .expect("it is there");
        assert_eq!(kill_orders.taken(PythonPoint::Pushed), 1);
        assert_eq!(kill_orders.taken(PythonPoint::Loaded), 0);
    }

    #[test]
    fn the_python_module_supports_every_point() {
        for point in PythonPoint::ALL {
            assert!(HOOK.contains(&format!("reach(\"{point}\"")), "{point}");
        }
    }
}
