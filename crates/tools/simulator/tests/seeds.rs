//! Simulates whole clusters with many seeds, and checks that equal seeds give equal runs.

mod common;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

use raftgrid_simulator::{
    Focus, Many, Options, Report, Rng, RunSpec, nodes_of, run, run_many, run_plan,
};

use crate::common::seeds;

/// Number of seeds with random plans.
const SEEDS: u64 = 32;

#[test]
fn no_seed_loses_acknowledged_data_and_all_clusters_converge() {
    let on_failure = |report: &raftgrid_simulator::Report| {
        eprintln!("seed {}: {}", report.seed, report.violations.join("; "));
    };
    let seeds = seeds(SEEDS);
    let count = seeds.end - seeds.start;
    let summary = run_many(
        Many { first: seeds.start, count, nodes: None, tasks: 0, failures_max: 5 },
        &on_failure,
    );
    println!(
        "{} runs, {} s of virtual time, {:?}",
        summary.runs,
        summary.virtual_us / 1_000_000,
        summary.counts
    );
    let failed: Vec<String> = summary
        .failed
        .iter()
        .map(|report| {
            format!("raftgrid-sim --seed {} --nodes {} --trace", report.seed, nodes_of(report.seed))
        })
        .collect();
    assert!(failed.is_empty(), "replay with:\n{}", failed.join("\n"));
    assert!(summary.entries > summary.runs * 20, "only {} entries were committed", summary.entries);
    assert!(summary.counts["tick fired"] > 0, "no run was long enough for a schedule");
}

/// Number of tasks to create. The campaign `simulator` creates 10,000.
const TASKS: u64 = 1_000;

#[test]
fn a_thousand_tasks_each_end_once_under_constant_faults() {
    let mut unseen =
        vec!["attempt", "crash", "gang placed", "task cancelled", "task failed", "worker-leave"];
    // One seed may lack a kind of event by chance.
    for seed in (seeds(1).start..).take(5) {
        let report = run(Options { seed, nodes: 3, tasks: TASKS, sink: None });
        let replay = format!("raftgrid-sim --seed {seed} --nodes 3 --tasks {TASKS} --trace");
        assert_eq!(report.violations, Vec::<String>::new(), "{replay}");
        let counts = &report.counts;
        assert!(counts["task"] >= TASKS, "{counts:?}");
        unseen.retain(|what| counts.get(what).is_none_or(|count| *count == 0));
        if unseen.is_empty() {
            return;
        }
    }
    panic!("no seed had these events: {unseen:?}");
}

/// Number of seeds with train jobs.
const TRAINING_SEEDS: u64 = 6;

fn training(seed: u64) -> Report {
    let mut rng = Rng::new(seed);
    let mut plan = RunSpec::without_faults(&mut rng);
    plan.focus_on(Focus::Training, &mut rng);
    let nodes = if seed.is_multiple_of(2) { 3 } else { 5 };
    run_plan(Options { seed, nodes, tasks: 0, sink: None }, plan)
}

#[test]
fn train_jobs_give_the_same_models_with_and_without_faults() {
    let mut counts: BTreeMap<&str, u64> = BTreeMap::new();
    for seed in seeds(TRAINING_SEEDS) {
        let report = training(seed);
        assert_eq!(report.violations, Vec::<String>::new(), "seed {seed}\n{}", report.tail);
        report.counts.iter().for_each(|(what, count)| *counts.entry(*what).or_default() += count);
    }
    println!("{counts:?}");
    let happened = [
        "train job done",
        "job with sites",
        "job with pinned shards",
        "round committed",
        "gradient acknowledged under fire",
        "gradient again",
        "gradient compared",
        "gradient refused",
        "fragment asked",
        "derived artifact",
        "sum asked",
        "gradient withdrawn",
        "checkpoint",
        "output fixed",
        "job with a quota",
        "gradient with an older state",
        "state stored as a tree",
        "fragment sent straight",
        "chunk relayed",
        "crash",
        "crash-all",
        "partition",
        "worker-death",
    ];
    for what in happened {
        assert!(counts.get(what).is_some_and(|count| *count > 0), "no {what}: {counts:?}");
    }
    assert!(counts["gradient accepted"] > 100, "{counts:?}");
}

/// Blocking jobs run on threads of their own. Their order must not depend on the scheduler.
#[test]
fn equal_seeds_give_equal_trainings() {
    for seed in seeds(2) {
        let first = training(seed);
        let second = training(seed);
        assert_eq!((first.hash, first.events), (second.hash, second.events), "seed {seed}");
    }
}

#[test]
fn jobs_that_hold_each_other_s_sites_all_complete() {
    for seed in seeds(2) {
        let mut rng = Rng::new(seed);
        let mut plan = RunSpec::without_faults(&mut rng);
        plan.focus_on(Focus::Training, &mut rng);
        plan.workers = 2;
        plan.slots = 1;
        plan.train_jobs = 400;
        let report = run_plan(Options { seed, nodes: 3, tasks: 0, sink: None }, plan);
        assert_eq!(report.violations, Vec::<String>::new(), "seed {seed}\n{}", report.tail);
    }
}

#[test]
fn trainings_that_are_stopped_rewound_and_branched_give_the_same_models() {
    let mut counts: BTreeMap<&str, u64> = BTreeMap::new();
    for seed in seeds(TRAINING_SEEDS) {
        let mut rng = Rng::new(seed);
        let mut plan = RunSpec::without_faults(&mut rng);
        plan.focus_on(Focus::Training, &mut rng);
        plan.interruption = if seed.is_multiple_of(2) { 200 } else { 800 };
        plan.faults_ms = 70_000;
        let report = run_plan(Options { seed, nodes: 3, tasks: 0, sink: None }, plan);
        assert_eq!(report.violations, Vec::<String>::new(), "seed {seed}\n{}", report.tail);
        report.counts.iter().for_each(|(what, count)| *counts.entry(*what).or_default() += count);
    }
    println!("{counts:?}");
    for what in ["resumed", "returned", "branched", "train job of a pipeline"] {
        assert!(counts.get(what).is_some_and(|count| *count > 0), "no {what}: {counts:?}");
    }
}

#[test]
fn a_cluster_that_is_restored_below_its_workers_gives_the_same_models() {
    let mut restores = 0;
    for seed in seeds(2) {
        let mut rng = Rng::new(seed);
        let mut plan = RunSpec::without_faults(&mut rng);
        plan.focus_on(Focus::Training, &mut rng);
        plan.restore = 8_000;
        plan.interruption = 2_000;
        let report = run_plan(Options { seed, nodes: 3, tasks: 0, sink: None }, plan);
        assert_eq!(report.violations, Vec::<String>::new(), "seed {seed}\n{}", report.tail);
        restores += report.counts.get("restored").copied().unwrap_or(0);
    }
    assert!(restores > 0);
}

#[test]
fn keys_leases_and_watches_survive_faults() {
    let mut counts: BTreeMap<&str, u64> = BTreeMap::new();
    for seed in seeds(8) {
        let mut plan = RunSpec::without_faults(&mut Rng::new(seed));
        plan.kv_clients = 5;
        plan.clients = 1;
        plan.crash = 6_000;
        plan.transfer = 4_000;
        plan.pause = 10_000;
        plan.stall = 6_000;
        plan.partition = 6_000;
        plan.cut_ms = 2_000;
        plan.loss = 20;
        plan.duplicates = 50;
        plan.clock_jump = 5_000;
        plan.drift_ppm = 20_000;
        let report = run_plan(Options { seed, nodes: 3, tasks: 0, sink: None }, plan);
        assert_eq!(report.violations, Vec::<String>::new(), "seed {seed}\n{}", report.tail);
        report.counts.iter().for_each(|(what, count)| *counts.entry(*what).or_default() += count);
    }
    println!("{counts:?}");
    let happened = [
        "kv txn succeeded",
        "kv txn failed",
        "kv txn without its lease",
        "kv txns packed",
        "kv lease id reused",
        "kv range",
        "kv range compacted",
        "kv lease renewed",
        "kv lease expired",
        "kv lease revoked",
        "kv sweep",
        "kv watch answered",
        "kv watch compacted",
    ];
    for what in happened {
        assert!(counts.contains_key(what), "no {what}: {counts:?}");
    }
}

#[test]
fn a_revoked_token_writes_through_no_replica() {
    let mut plan = RunSpec::without_faults(&mut Rng::new(1));
    plan.tokens = true;
    plan.faults_ms = 20_000;
    plan.transfer = 6_000;
    let report = run_plan(Options { seed: 1, nodes: 3, tasks: 0, sink: None }, plan);
    assert_eq!(report.violations, Vec::<String>::new(), "{}", report.tail);
    assert!(
        report.counts.contains_key("write with a revoked token refused"),
        "{:?}",
        report.counts
    );
}

#[test]
fn cluster_time_is_right_after_all_replicas_were_down() {
    let mut outages = 0;
    for seed in seeds(4) {
        let mut plan = RunSpec::without_faults(&mut Rng::new(seed));
        plan.crash_all = 5_000;
        plan.outage_ms = 3_600_000;
        let report = run_plan(Options { seed, nodes: 3, tasks: 0, sink: None }, plan);
        assert_eq!(report.violations, Vec::<String>::new(), "seed {seed}\n{}", report.tail);
        outages += report.counts.get("outage").copied().unwrap_or(0);
    }
    assert!(outages > 0);
}

fn trace(seed: u64) -> (u64, String) {
    let lines = Rc::new(RefCell::new(String::new()));
    let sink = Rc::clone(&lines);
    let sink = Box::new(move |line: &str| {
        sink.borrow_mut().push_str(line);
        sink.borrow_mut().push('\n');
    });
    let report = run(Options { seed, nodes: nodes_of(seed), tasks: 0, sink: Some(sink) });
    let text = lines.borrow().clone();
    (report.hash, text)
}

#[test]
fn equal_seeds_give_equal_traces() {
    for seed in [3, 7] {
        let first = trace(seed);
        let second = trace(seed);
        assert!(first.1.lines().count() > 1_000, "seed {seed} has a trace");
        assert!(first == second, "two runs of seed {seed} differ");
        let untraced = run(Options { seed, nodes: nodes_of(seed), tasks: 0, sink: None });
        assert_eq!(untraced.hash, first.0, "a trace sink must not change the run");
    }
    assert_ne!(trace(3).0, trace(4).0, "different seeds must give different runs");
}
