//! `raftgrid-bench` compares raftgrid with etcd on this machine.
//! docs/reference/benchmarks.md describes each benchmark.
//!
//! It starts controld, which must be built and in the same directory. A benchmark never decides a
//! test.

mod cli;
mod failover;
mod http2;
mod key_clients;
mod limits;
mod load;
mod probe;
mod requests;
mod setup;
mod side;
mod spread;
mod throughput;

use std::process::ExitCode;

use cli::{Benchmark, Cli};
use raftgrid_config::usage::{self, Parsed};
use raftgrid_terminal::failure::{Failure, Result, exit_code};
use raftgrid_terminal::output::{self, Output};
use setup::Context;

const NAME: &str = "raftgrid-bench";

fn main() -> ExitCode {
    let words: Vec<String> =
        std::env::args_os().map(|word| word.to_string_lossy().into_owned()).collect();
    let outcome = match usage::parse::<Cli>(NAME, &words) {
        Ok(Parsed::Run(cli)) => run(*cli),
        Ok(Parsed::Text(text)) => {
            output::line(text);
            Ok(())
        }
        Err(error) => Err(Failure::usage(error.cause, error.hint)),
    };
    exit_code(NAME, outcome)
}

fn run(cli: Cli) -> Result<()> {
    let context = Context { output: Output::from_flag(cli.output.as_deref()), dir: cli.dir };
    match cli.benchmark {
        Benchmark::Task(args) => throughput::task(&context, &args),
        Benchmark::Keys(args) => throughput::keys(&context, &args),
        Benchmark::Clients(args) => throughput::clients(&context, &args),
        Benchmark::ManyKeys(args) => throughput::many_keys(&context, &args),
        Benchmark::Failover(args) => failover::run(&context, &args),
    }
}
