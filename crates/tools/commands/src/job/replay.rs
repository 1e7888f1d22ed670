//! `gridctl job replay`: runs one step of a training on this machine.
//!
//! The module `raftgrid._replay` does the work. It replaces this process, so that a debugger has
//! the terminal and Ctrl-C to itself.

use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::Command;

use raftgrid_local_cluster::launch;
use raftgrid_terminal::failure::{Failure, Result};
use structopt::StructOpt;

use crate::access::lookup;
use crate::context::Context;

#[derive(Clone, Debug, StructOpt)]
pub struct Replay {
    /// Name of the job
    #[structopt(value_name = "NAME")]
    pub name: String,
    /// Round of the step; rounds count from 0
    #[structopt(long, value_name = "ROUND")]
    pub round: u64,
    /// Shard of the step
    #[structopt(long, value_name = "SHARD", default_value = "0")]
    pub shard: u32,
    /// Run the job's code with your rights, without asking first
    #[structopt(long)]
    pub trust: bool,
    /// Stop in Python's debugger where the step begins
    #[structopt(long)]
    pub pdb: bool,
    /// With --pdb: stop at this batch of the round [default: 0]
    #[structopt(long, value_name = "N", requires = "pdb")]
    pub batch: Option<u64>,
    /// Run the code in this folder instead of the job's
    #[structopt(long, parse(from_os_str), value_name = "DIR")]
    pub folder: Option<PathBuf>,
    /// New folder that keeps the code, its outputs and the step's batches
    #[structopt(long, parse(from_os_str), value_name = "DIR")]
    pub keep: Option<PathBuf>,
    /// Python for the script [default: that of the virtual environment, else python3]
    #[structopt(long, parse(from_os_str), value_name = "FILE")]
    pub python: Option<PathBuf>,
    /// Arguments of the script [default: those of the job]
    #[structopt(last = true, value_name = "ARGUMENTS")]
    pub args: Vec<String>,
}

/// Returns only if Python doesn't start.
pub fn run(context: &Context, args: &Replay) -> Result<()> {
    let access = lookup::find(&context.global)?;
    let python = launch::python(args.python.as_deref())?;
    let hint = "--python FILE, with the packages of the job";
    if let Some(module) = launch::missing_modules(&python, &["raftgrid", "grpc", "numpy"])?.first()
    {
        return Err(Failure::new(format!("{} has no module {module}", python.display()), hint));
    }
    let mut command = Command::new(&python);
    // Other users can read the arguments of a process, but not its environment.
    command.env("RAFTGRID_REPLAY_ACCESS", access.to_json());
    command.args(["-m", "raftgrid._replay"]);
    command.arg(format!("--job={}", args.name));
    command.arg(format!("--round={}", args.round));
    command.arg(format!("--shard={}", args.shard));
    command.args(args.batch.map(|batch| format!("--batch={batch}")));
    let switches =
        [("--trust", args.trust), ("--pdb", args.pdb), ("--json", context.output.is_json())];
    command.args(switches.into_iter().filter_map(|(flag, is_set)| is_set.then_some(flag)));
    for (flag, path) in [("--folder", &args.folder), ("--keep", &args.keep)] {
        if let Some(path) = path {
            command.arg(flag).arg(path);
        }
    }
    command.args(args.args.iter().map(|word| format!("--argument={word}")));
    let error = command.exec();
    Err(Failure::new(format!("failed to start {}: {error}", python.display()), hint))
}
