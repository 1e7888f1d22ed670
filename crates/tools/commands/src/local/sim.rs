//! `gridctl sim`: runs clusters in virtual time, with faults that follow from a seed. Prints each
//! failing seed with the command that replays it.

use std::time::Instant;

use raftgrid_simulator::{Many, Options, Report, nodes_of, run_many};
use raftgrid_terminal::failure::{Failure, Result};
use raftgrid_terminal::output;
use structopt::StructOpt;

/// The run stops after this many failing seeds.
const FAILURES_MAX: usize = 20;

#[derive(Debug, StructOpt)]
pub struct Sim {
    /// First seed
    #[structopt(long, default_value = "1", value_name = "N")]
    pub seed: u64,
    /// Number of seeds
    #[structopt(long, default_value = "1", value_name = "K")]
    pub seeds: u64,
    /// Replicas at the start: 1, 2, 3, 5 or 7 [default: 1, 3 or 5, by seed]
    #[structopt(
        long,
        possible_values = &["1", "2", "3", "5", "7"],
        hide_possible_values = true,
        value_name = "N"
    )]
    pub nodes: Option<u64>,
    /// Run until N tasks were submitted, instead of for a fixed time
    #[structopt(long, default_value = "0", hide_default_value = true, value_name = "N")]
    pub tasks: u64,
    /// Print each event as a line
    #[structopt(long)]
    pub trace: bool,
}

pub fn run(args: &Sim) -> Result<()> {
    if args.trace {
        return trace(args);
    }
    let started = Instant::now();
    let print = |report: &Report| output::line(failed(report, args));
    let first = args.seed;
    let count = args.seeds;
    let nodes = args.nodes;
    let tasks = args.tasks;
    let summary = run_many(Many { first, count, nodes, tasks, failures_max: FAILURES_MAX }, &print);
    let real = started.elapsed().as_secs_f64();
    let virtual_s = summary.virtual_us as f64 / 1e6;
    let counts: Vec<String> =
        summary.counts.iter().map(|(what, count)| format!("{what} {count}")).collect();
    output::line(format!("counts: {}", counts.join(", ")));
    output::line(format!(
        "{} seeds, {} failed; {virtual_s:.0} s of virtual time in {real:.1} s ({:.0} times as \
         fast), {} events, {} entries",
        summary.runs,
        summary.failed.len(),
        virtual_s / real.max(1e-9),
        summary.events,
        summary.entries,
    ));
    if summary.failed.is_empty() {
        return Ok(());
    }
    Err(failure(summary.failed.len() as u64))
}

/// The first violation of a failing seed, and the command that replays the seed.
fn failed(report: &Report, args: &Sim) -> String {
    let nodes = args.nodes.unwrap_or(nodes_of(report.seed));
    let tasks = if args.tasks == 0 { String::new() } else { format!(" --tasks {}", args.tasks) };
    let first = report.violations.first().map_or("", String::as_str);
    format!(
        "seed {} failed: {first}; replay: gridctl sim --seed {} --nodes {nodes}{tasks} --trace",
        report.seed, report.seed
    )
}

/// Prints every event of each seed.
fn trace(args: &Sim) -> Result<()> {
    let mut wrong = 0;
    for seed in args.seed..args.seed + args.seeds {
        let nodes = args.nodes.unwrap_or(nodes_of(seed));
        let tasks = args.tasks;
        let report = raftgrid_simulator::run(Options {
            seed,
            nodes,
            tasks,
            sink: Some(Box::new(|line| output::line(line))),
        });
        output::line(format!(
            "seed {seed} nodes {nodes}: hash {:016x}, {} events",
            report.hash, report.events
        ));
        for violation in &report.violations {
            output::line(format!("violation: {violation}"));
        }
        wrong += u64::from(!report.violations.is_empty());
    }
    if wrong == 0 {
        return Ok(());
    }
    Err(failure(wrong))
}

fn failure(seeds: u64) -> Failure {
    let hint = "replay a failing seed with --trace, and read the last events \
                (docs/how-to/run-the-campaigns.md)";
    Failure::new(format!("{seeds} seeds failed"), hint)
}
