//! `workerd run-task`: the first code that runs in a task's process.
//!
//! It sets the limits and the user, and asks the kernel to kill it when the worker dies. Then it
//! becomes the program (`exec`) or computes `matmul` itself. Doing this between fork and exec would
//! need `unsafe`, so it is a program of its own. It has one thread.

use std::os::unix::process::CommandExt;
use std::process::Command;

use raftgrid_proto::exit_code;
use rustix::process::{
    Resource, Rlimit, Signal, getppid, getrlimit, set_parent_process_death_signal, setrlimit,
};

use super::confinement::Confinement;
use super::environment;
use super::orphans::Tag;

/// What the process of a task runs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RunTask {
    /// Replaces the process with this program.
    Exec(Vec<String>),
    /// Multiplies two n × n matrices and prints the result as one line of JSON.
    Matmul {
        n: usize,
        /// Seed of the matrices.
        seed: u64,
    },
}

/// Runs in the child process and returns its exit code, unless it became another program. `parent`
/// is the worker's process id, and `tag` marks the processes of the attempt.
pub fn run_task(parent: u32, tag: Tag, confinement: &Confinement, what: &RunTask) -> i32 {
    set_default_limits(tag);
    if let Err(error) = confinement.apply() {
        eprintln!("raftgrid: {error}");
        return exit_code::OS;
    }
    // A change of the user clears this signal, so it comes second.
    if let Err(error) = set_parent_process_death_signal(Some(Signal::KILL)) {
        eprintln!("raftgrid: failed to tie the task to its worker: {error}");
        return exit_code::OS;
    }
    // The worker may have died before the call above.
    if getppid().map(|pid| pid.as_raw_nonzero().get()) != i32::try_from(parent).ok() {
        eprintln!("raftgrid: the worker is gone");
        return exit_code::TRY_AGAIN;
    }
    match what {
        RunTask::Exec(argv) => exec(argv),
        RunTask::Matmul { n, seed } => print_result(&crate::matmul::run(*n, *seed)),
    }
}

/// Prints the result as the last line of stdout.
pub(crate) fn print_result(result: &impl serde::Serialize) -> i32 {
    match serde_json::to_string(result) {
        Ok(line) => {
            println!("{line}");
            0
        }
        Err(error) => {
            eprintln!("raftgrid: failed to write the result: {error}");
            exit_code::OS
        }
    }
}

/// Tags the processes, disables core dumps and makes the kernel's OOM killer prefer the task to the
/// worker. The task runs even if this fails: sandboxes such as gVisor support only some limits.
fn set_default_limits(tag: Tag) {
    let _ = tag.put_on_this_process();
    let _ = setrlimit(Resource::Core, Rlimit { current: Some(0), maximum: Some(0) });
    // InfiniBand locks the memory that it sends from. Only root may raise the hard limit.
    for bytes in [getrlimit(Resource::Memlock).maximum, None] {
        let _ = setrlimit(Resource::Memlock, Rlimit { current: bytes, maximum: bytes });
    }
    let _ = std::fs::write("/proc/self/oom_score_adj", "500");
}

fn exec(argv: &[String]) -> i32 {
    let Some((program, args)) = argv.split_first() else {
        eprintln!("raftgrid: no program given");
        return exit_code::USAGE;
    };
    let mut command = Command::new(program);
    environment::restore(command.args(args));
    let error = command.exec();
    match error.kind() {
        std::io::ErrorKind::NotFound => {
            eprintln!("raftgrid: program `{program}` does not exist on this worker");
            exit_code::NOT_FOUND
        }
        _ => {
            eprintln!("raftgrid: failed to run `{program}`: {error}");
            exit_code::CANNOT_RUN
        }
    }
}
