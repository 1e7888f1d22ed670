//! `raftgrid-folder-sim`: runs random programs on simulated checkpoint folders.

use std::collections::BTreeMap;
use std::process::ExitCode;
use std::time::Instant;

use raftgrid_folder_simulator::run;
use raftgrid_folder_simulator::script::Script;
use structopt::StructOpt;

/// Each thread stops after this many failing seeds.
const FAILURES_MAX: usize = 10;

/// Compares the checkpoint folders of simulated gangs with one shared disk.
#[derive(Debug, StructOpt)]
#[structopt(name = "raftgrid-folder-sim")]
struct Flags {
    /// First seed
    #[structopt(long, default_value = "1", value_name = "N")]
    seed: u64,
    /// Number of seeds
    #[structopt(long, default_value = "1", value_name = "K")]
    seeds: u64,
    /// Print each event of the first seed
    #[structopt(long)]
    trace: bool,
    /// Print the program of the first seed as JSON, for real processes
    #[structopt(long)]
    print_program: bool,
}

#[derive(Default)]
struct Summary {
    failed: usize,
    counts: BTreeMap<&'static str, u64>,
}

fn main() -> ExitCode {
    let flags = Flags::from_args();
    if flags.print_program {
        println!("{}", Script::of_seed(flags.seed).to_json());
        return ExitCode::SUCCESS;
    }
    if flags.trace {
        let outcome = run(flags.seed, Some(&|line| println!("{line}")));
        println!("{outcome:?}");
        return ExitCode::from(u8::from(outcome.violation.is_some()));
    }
    let started = Instant::now();
    let threads = std::thread::available_parallelism().map_or(1, usize::from);
    let seeds = flags.seed..flags.seed + flags.seeds;
    let mut total = Summary::default();
    std::thread::scope(|scope| {
        let spawn = |first| {
            let own = seeds.clone().skip(first).step_by(threads);
            scope.spawn(move || run_all(own))
        };
        for thread in Vec::from_iter((0..threads).map(spawn)) {
            let part = thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic));
            total.failed += part.failed;
            total.add(part.counts);
        }
    });
    println!("{:?}", total.counts);
    println!("{} seeds failed, in {:.1?}", total.failed, started.elapsed());
    ExitCode::from(u8::from(total.failed > 0))
}

fn run_all(seeds: impl Iterator<Item = u64>) -> Summary {
    let mut summary = Summary::default();
    for seed in seeds {
        let outcome = run(seed, None);
        summary.add(outcome.counts);
        if let Some(violation) = outcome.violation {
            println!("{violation}; replay: raftgrid-folder-sim --seed {seed} --trace");
            summary.failed += 1;
        }
        if summary.failed >= FAILURES_MAX {
            break;
        }
    }
    summary
}

impl Summary {
    fn add(&mut self, counts: BTreeMap<&'static str, u64>) {
        counts.into_iter().for_each(|(what, count)| *self.counts.entry(what).or_default() += count);
    }
}
