//! Prints the goodput of a training on a trace of spot machines.

use std::error::Error;
use std::path::PathBuf;

use raftgrid_simulator::spot::{Costs, Outcome, Trace, replay};
use raftgrid_state_machine::limits::TRAINERS_MAX;
use structopt::StructOpt;

/// Replays a trace of spot machines with the real controllers, in virtual time.
#[derive(StructOpt)]
struct Flags {
    /// File with lines of MILLISECONDS,add|remove,MACHINE [default: 32 random machines]
    trace: Option<PathBuf>,
    /// Machines in the place of each one in the trace
    #[structopt(long, default_value = "1")]
    factor: usize,
    /// Shards and trainers [default: the most machines at once]
    #[structopt(long)]
    shards: Option<u32>,
    #[structopt(long, default_value = "1e9")]
    parameters: f64,
    #[structopt(long, default_value = "10e9")]
    bits_per_s: f64,
    #[structopt(long, default_value = "120000")]
    step_ms: u64,
    /// Time to start a trainer
    #[structopt(long, default_value = "60000")]
    start_ms: u64,
    /// Wait only for live trainers
    #[structopt(long)]
    elastic: bool,
}

fn main() -> Result<(), Box<dyn Error>> {
    let Flags { trace, factor, shards, parameters, bits_per_s, step_ms, start_ms, elastic } =
        Flags::from_args();
    let trace = match trace {
        Some(path) => Trace::parse(&std::fs::read_to_string(path)?).map_err(|it| it.to_string())?,
        None => Trace::random(32, 1),
    };
    let trace = trace.multiplied(factor);
    let shards = shards.unwrap_or_else(|| trace.peak());
    if !(1..=TRAINERS_MAX).contains(&shards) {
        return Err(format!("{shards} shards are invalid; use --shards 1 to {TRAINERS_MAX}").into());
    }
    let costs = Costs { shards, parameters, bits_per_s, step_ms, start_ms, is_elastic: elastic };
    let Outcome { goodput, job } = replay(&trace, costs);
    let rounds = job.rounds_committed;
    println!("goodput {:.1} %: {rounds} rounds of {shards} shards", 100.0 * goodput);
    println!("the job is {}, and reports:", job.status);
    for (part, ms) in job.get_goodput().parts() {
        println!("  {part} {:.1} %", 100.0 * job.get_goodput().share(ms));
    }
    Ok(())
}
