//! A process that kills the tasks' processes when their worker dies, even if that was killed.
//!
//! The kernel kills the first process of each attempt together with the worker, but not what that
//! process started.

use std::io::Read;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use raftgrid_proto::exit_code;

use super::environment::linker_variables;
use super::orphans;

/// The reaper of a running worker. Dropping it ends the reaper, after it has killed what is left.
pub(crate) struct Reaper(Child);

impl Reaper {
    /// Starts the reaper for the notes that the worker of this generation writes to `notes`.
    pub(crate) fn start(shim: &Path, notes: &Path, generation: u64) -> std::io::Result<Self> {
        use std::os::unix::process::CommandExt;
        let mut command = Command::new(shim);
        command.args(["run-task", "reaper", &generation.to_string()]).arg(notes);
        // Its own group, so that Ctrl-C in a terminal ends only the worker.
        command.env_clear().envs(linker_variables()).current_dir("/").process_group(0);
        // The reaper waits for the end of its standard input. The kernel closes it with the worker.
        command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null());
        command.spawn().map(Self)
    }

    pub(crate) fn pid(&self) -> u32 {
        self.0.id()
    }
}

impl Drop for Reaper {
    fn drop(&mut self) {
        // `wait` closes the standard input first.
        let _ = self.0.wait();
    }
}

/// Runs in the reaper process and returns its exit code.
pub fn run_reaper(notes: &Path, generation: u64) -> i32 {
    // `killall workerd` must not end the reaper.
    let _ = rustix::thread::set_name(c"raftgrid-reaper");
    // If this worker runs inside a task of another one, the reaper must outlive that task, to end
    // the processes of its own.
    orphans::remove_own_tag();
    // An error means that the worker is gone, too.
    let _ = std::io::stdin().lock().read_to_end(&mut Vec::new());
    match orphans::kill_all_of_worker(notes, generation) {
        Ok(()) => 0,
        Err(_) => exit_code::OS,
    }
}
