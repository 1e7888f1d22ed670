//! The campaign `mutants`: plants known bugs, one at a time, and runs seeds until a checker detects
//! the bug. Prints a table. The descriptions in docs/explanation/simulation.md are the same.
//!
//! Arguments:
//!
//! - names of mutants. Default: all. `sound` plants no bug and prints every failing seed.
//! - `--seeds N`: number of seeds to try for each mutant. Default: 2000.
//! - `--first N`: the first seed. Default: 1.

use std::process::ExitCode;

use raftgrid_simulator::mutants::{MUTANTS, hunt};
use raftgrid_simulator::{Many, run_many};

/// Default of `--seeds`.
const SEEDS: u64 = 2_000;

fn main() -> ExitCode {
    let words: Vec<String> = std::env::args().skip(1).collect();
    let number = |name: &str| {
        let at = words.iter().position(|word| word == name)?;
        words.get(at + 1)?.parse().ok()
    };
    let first = number("--first").unwrap_or(1);
    let seeds = number("--seeds").unwrap_or(SEEDS);
    let named = |name: &str| words.iter().any(|word| word == name);
    if named("sound") {
        return sound(first, seeds);
    }
    let all = !MUTANTS.iter().any(|mutant| named(mutant.name));
    let mut missed = 0;
    println!("| bug | what is planted | seed | seeds run | time | how it shows |");
    println!("|---|---|---|---|---|---|");
    for mutant in MUTANTS.iter().filter(|mutant| all || named(mutant.name)) {
        let found = hunt(mutant, first, seeds);
        missed += u32::from(found.seed.is_none());
        let seed = found.seed.map_or("not found".to_owned(), |seed| seed.to_string());
        let how: String = shorten_paths(&found.how).chars().take(110).collect();
        println!(
            "| {} | {} | {seed} | {} | {:.1} s | {} |",
            mutant.name,
            mutant.what,
            found.seeds,
            found.took.as_secs_f64(),
            how.replace('|', "/"),
        );
    }
    if missed > 0 {
        eprintln!("{missed} planted bugs were not found");
        return ExitCode::FAILURE;
    }
    ExitCode::SUCCESS
}

/// Shortens the paths of dependencies in panic messages, since they depend on this machine.
fn shorten_paths(how: &str) -> String {
    let short = |word: &str| match word.find("/registry/src/") {
        Some(at) => word[at..].splitn(5, '/').last().unwrap_or_default().to_owned(),
        None => word.to_owned(),
    };
    how.split(' ').map(short).collect::<Vec<_>>().join(" ")
}

fn sound(first: u64, seeds: u64) -> ExitCode {
    let summary = run_many(
        Many { first, count: seeds, nodes: None, tasks: 0, failures_max: 20 },
        &|report| println!("seed {}: {}", report.seed, report.violations.join("; ")),
    );
    println!(
        "{} seeds, {} failed, {} s of virtual time, {:?}",
        summary.runs,
        summary.failed.len(),
        summary.virtual_us / 1_000_000,
        summary.counts
    );
    if summary.failed.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
