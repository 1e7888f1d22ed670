//! Runs many seeds in parallel: one thread per core, and each run entirely on one thread.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;

use crate::world::{Options, Report, run};

/// The combined results of many runs.
#[derive(Clone, Debug, Default)]
pub struct Summary {
    pub runs: u64,
    /// Virtual time of all runs together, in microseconds.
    pub virtual_us: u64,
    pub events: u64,
    /// Raft entries that were committed.
    pub entries: u64,
    /// How often each kind of event happened, by name.
    pub counts: BTreeMap<String, u64>,
    /// Reports of the runs with violations, in the order of their seeds.
    pub failed: Vec<Report>,
}

/// The seeds to run, and how to run them.
#[derive(Clone, Copy, Debug)]
pub struct Many {
    pub first: u64,
    /// Number of consecutive seeds.
    pub count: u64,
    /// Number of bootstrap members. `None`: `nodes_of` chooses it for each seed.
    pub nodes: Option<u64>,
    /// See `Options::tasks`.
    pub tasks: u64,
    /// Number of failed runs after which no further seeds are started.
    pub failures_max: usize,
}

/// Runs many seeds. Calls `on_failure` with the report of each failed run as soon as it ends.
pub fn run_many(many: Many, on_failure: &(dyn Fn(&Report) + Sync)) -> Summary {
    let Many { first, count, nodes, tasks, failures_max } = many;
    let next = AtomicU64::new(first);
    let summary = Mutex::new(Summary::default());
    let threads = std::thread::available_parallelism().map_or(1, usize::from);
    std::thread::scope(|scope| {
        for _ in 0..threads {
            scope.spawn(|| {
                loop {
                    let seed = next.fetch_add(1, Ordering::Relaxed);
                    let enough = summary.lock().failed.len() >= failures_max;
                    if seed >= first + count || enough {
                        break;
                    }
                    let report = run(Options {
                        seed,
                        nodes: nodes.unwrap_or(nodes_of(seed)),
                        tasks,
                        sink: None,
                    });
                    if !report.violations.is_empty() {
                        on_failure(&report);
                    }
                    add(&mut summary.lock(), report);
                }
            });
        }
    });
    let mut summary = summary.into_inner();
    summary.failed.sort_by_key(|report| report.seed);
    summary
}

/// Returns the number of bootstrap members of a seed's cluster if the user doesn't choose one.
pub fn nodes_of(seed: u64) -> u64 {
    match seed % 8 {
        3 | 7 => 5,
        // The cluster grows by membership changes, if the plan has any.
        5 => 1,
        _ => 3,
    }
}

fn add(summary: &mut Summary, report: Report) {
    summary.runs += 1;
    summary.virtual_us += report.virtual_us;
    summary.events += report.events;
    summary.entries += report.entries;
    for (what, count) in &report.counts {
        *summary.counts.entry((*what).to_owned()).or_default() += count;
    }
    if !report.violations.is_empty() {
        summary.failed.push(report);
    }
}
