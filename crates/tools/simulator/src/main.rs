//! `raftgrid-sim`: runs clusters in virtual time, with faults that follow from a seed. Prints each
//! failing seed with the command that replays it.

use std::io::Write;
use std::process::ExitCode;
use std::time::Instant;

use raftgrid_simulator::{Many, Options, Report, nodes_of, run, run_many};
use structopt::StructOpt;

/// The run stops after this many failing seeds.
const FAILURES_MAX: usize = 20;

/// Simulates clusters with crashes, lost disks and network partitions.
#[derive(Debug, StructOpt)]
#[structopt(name = "raftgrid-sim")]
struct Flags {
    /// First seed
    #[structopt(long, default_value = "1", value_name = "N")]
    seed: u64,
    /// Number of seeds
    #[structopt(long, default_value = "1", value_name = "K")]
    seeds: u64,
    /// Replicas at the start [default: 1, 3 or 5, by seed]
    #[structopt(long, possible_values = &["1", "2", "3", "5", "7"], value_name = "N")]
    nodes: Option<u64>,
    /// Run until N tasks were submitted, instead of for a fixed time
    #[structopt(long, default_value = "0", hide_default_value = true, value_name = "N")]
    tasks: u64,
    /// Print each event as a line
    #[structopt(long)]
    trace: bool,
}

fn main() -> ExitCode {
    let flags = Flags::from_args();
    let failures = if flags.trace { trace(&flags) } else { summarize(&flags) };
    if failures == 0 {
        return ExitCode::SUCCESS;
    }
    eprintln!("{failures} seeds failed; try: replay one with --trace, and read the last events");
    ExitCode::FAILURE
}

/// Runs the seeds on all cores. Returns how many have failed.
fn summarize(flags: &Flags) -> usize {
    let started = Instant::now();
    let seeds = Many {
        first: flags.seed,
        count: flags.seeds,
        nodes: flags.nodes,
        tasks: flags.tasks,
        failures_max: FAILURES_MAX,
    };
    let summary = run_many(seeds, &|report| print_failure(report, flags));
    let counts: Vec<String> =
        summary.counts.iter().map(|(what, count)| format!("{what} {count}")).collect();
    print(&format!("counts: {}", counts.join(", ")));
    print(&format!(
        "{} seeds, {} failed; {} s of virtual time in {:.1?}, {} events, {} entries",
        summary.runs,
        summary.failed.len(),
        summary.virtual_us / 1_000_000,
        started.elapsed(),
        summary.events,
        summary.entries,
    ));
    summary.failed.len()
}

fn print_failure(report: &Report, flags: &Flags) {
    let seed = report.seed;
    let nodes = flags.nodes.unwrap_or(nodes_of(seed));
    let tasks = if flags.tasks == 0 { String::new() } else { format!(" --tasks {}", flags.tasks) };
    let violation = report.violations.first().map_or("", String::as_str);
    let replay = format!("raftgrid-sim --seed {seed} --nodes {nodes}{tasks} --trace");
    print(&format!("seed {seed} failed: {violation}; replay: {replay}"));
}

/// Prints every event of each seed. Returns how many seeds have failed.
fn trace(flags: &Flags) -> usize {
    let mut failures = 0;
    for seed in flags.seed..flags.seed + flags.seeds {
        let nodes = flags.nodes.unwrap_or(nodes_of(seed));
        let report = run(Options { seed, nodes, tasks: flags.tasks, sink: Some(Box::new(print)) });
        let Report { hash, events, violations, .. } = report;
        print(&format!("seed {seed} nodes {nodes}: hash {hash:016x}, {events} events"));
        for violation in &violations {
            print(&format!("violation: {violation}"));
        }
        failures += usize::from(!violations.is_empty());
    }
    failures
}

/// `println!` would panic in a closed pipe, and the simulator would take that for a bug.
fn print(line: &str) {
    let _ = writeln!(std::io::stdout(), "{line}");
}
