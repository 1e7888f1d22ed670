//! The command line of raftgrid. `cli` has the nouns, and the crate `commands` runs them.
//!
//! Exit status: 0 done, 1 failed, 2 wrong usage, 130 interrupted; `task run` exits with the status
//! of the task.

mod cli;
mod completions;
mod help;
#[cfg(test)]
mod reference;

use std::process::ExitCode;

use cli::Cli;
use raftgrid_commands::context::Context;
use raftgrid_config::usage::Parsed;
use raftgrid_terminal::failure::{Failure, Result, exit_code};
use raftgrid_terminal::output;

fn main() -> ExitCode {
    raftgrid_rpc::core_log::silence();
    exit_code("gridctl", words().and_then(|words| cli::parse(&words)).and_then(run))
}

fn words() -> Result<Vec<String>> {
    let text = |word: std::ffi::OsString| {
        word.into_string().map_err(|word| {
            Failure::usage(format!("argument {word:?} is not UTF-8"), "gridctl --help")
        })
    };
    std::env::args_os().map(text).collect()
}

fn run(parsed: Parsed<Cli>) -> Result<()> {
    match parsed {
        Parsed::Run(cli) => {
            let Cli { global, command } = *cli;
            let context = Context::new(global);
            command.run(&context).map(|()| context.finish())
        }
        Parsed::Text(text) => {
            output::line(text);
            Ok(())
        }
    }
}
