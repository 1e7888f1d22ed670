//! Runs with custom plans that once showed a bug, or that detect one of the planted bugs.
//!
//! Unlike a seed, a custom plan keeps its meaning when the random choices in the code change. With
//! the feature `mutants`, each plan must detect its planted bug: `cargo test --features mutants
//! --test regressions`. A plan should do so with at least a tenth of all seeds. Otherwise an
//! unrelated change can make all `SEEDS` miss the bug.

mod common;

use raftgrid_simulator::{Focus, Options, Report, Rng, RunSpec, run_plan};

/// Number of seeds for each plan. The search for a planted bug stops at the first one that shows
/// it.
const SEEDS: u64 = if cfg!(feature = "mutants") { 100 } else { 2 };

/// A test case with a custom plan.
struct TestCase {
    /// The property that the case tests.
    holds: &'static str,
    /// The planted bug that the case must detect.
    mutant: &'static str,
    /// Number of bootstrap members.
    nodes: u64,
    /// Adds the faults to a plan without faults.
    add_faults: fn(&mut RunSpec, &mut Rng),
}

const CASES: &[TestCase] = &[
    TestCase {
        holds: "a replica that voted and lost power does not vote again",
        mutant: "vote_not_kept",
        nodes: 3,
        add_faults: |plan, _| {
            plan.crash_voters = 300;
            plan.transfer = 1_000;
            plan.power = 1_000;
        },
    },
    TestCase {
        // The log checker once counted entries of a term that never became durable.
        holds: "a single voter with learners sends nothing in a term that is not durable",
        mutant: "immediate_before_durable_term",
        nodes: 1,
        add_faults: |plan, _| {
            plan.change = 1_500;
            plan.standbys = 1_000;
            plan.crash = 1_000;
            plan.power = 1_000;
            plan.fsync_us = 20_000;
        },
    },
    TestCase {
        holds: "an fsync acknowledges what was written before it began",
        mutant: "synced_covers_later_writes",
        nodes: 3,
        add_faults: |plan, _| {
            plan.fsync_us = 20_000;
            plan.slow_fsyncs = 100;
            plan.crash = 1_000;
            plan.power = 1_000;
        },
    },
    TestCase {
        holds: "a read on a follower sees what was acknowledged before it",
        mutant: "read_context_reused",
        nodes: 3,
        add_faults: |plan, rng| {
            plan.focus_on(Focus::Reads, rng);
            plan.partition = 0;
            plan.transfer = 0;
            plan.clients = 20;
            plan.think_us = 2_000;
            plan.reads = 500;
            plan.scattered_reads = 600;
            plan.delay_us = (50, 500);
            plan.fsync_us = 500;
            plan.loss = 150;
            plan.stall = 300;
            plan.stall_ms = 400;
            plan.faults_ms = 60_000;
        },
    },
    TestCase {
        holds: "a membership change that a newer snapshot includes is not applied again",
        mutant: "old_change_over_snapshot",
        nodes: 3,
        add_faults: |plan, rng| {
            far_behind(plan, rng);
            // One stall must last from the commit of a change, through a partition, until the
            // snapshot.
            plan.faults_ms = 300_000;
        },
    },
    TestCase {
        holds: "a replica does not campaign while it installs a snapshot",
        mutant: "election_during_install",
        nodes: 5,
        add_faults: |plan, rng| {
            far_behind(plan, rng);
            plan.change = 0;
            plan.faults_ms = 200_000;
        },
    },
    TestCase {
        holds: "a snapshot that is corrupted on its way is refused",
        mutant: "snapshot_not_verified",
        nodes: 3,
        add_faults: |plan, rng| {
            far_behind(plan, rng);
            plan.corrupt_snapshot = 1_000;
        },
    },
    TestCase {
        holds: "the report of an ended lease does not end another attempt",
        mutant: "stale_report_accepted",
        nodes: 3,
        add_faults: |plan, rng| plan.focus_on(Focus::Leases, rng),
    },
    TestCase {
        holds: "a start timeout does not end an attempt that has started",
        mutant: "expiry_after_start",
        nodes: 3,
        add_faults: |plan, rng| plan.focus_on(Focus::Starts, rng),
    },
    TestCase {
        holds: "an upload that was acknowledged does not expire",
        mutant: "expiry_after_commit",
        nodes: 3,
        add_faults: |plan, rng| plan.focus_on(Focus::Races, rng),
    },
    TestCase {
        holds: "two attempts of a task never overlap, even if the first is slow to stop",
        mutant: "overdue_stop_ends_at_once",
        nodes: 1,
        add_faults: |plan, rng| plan.focus_on(Focus::Races, rng),
    },
    TestCase {
        holds: "a tick that is proposed twice runs once",
        mutant: "tick_again",
        nodes: 1,
        add_faults: |plan, _| {
            plan.late_decisions = 1_000;
            plan.clients = 4;
            plan.think_us = 2_000_000;
            // The ticks of a minute are one decision, and only some decisions are proposed twice.
            plan.faults_ms = 600_000;
        },
    },
    TestCase {
        // The simulation once removed the old replica while the cluster was still in a joint
        // configuration.
        holds: "a machine is replaced while leaders come and go",
        mutant: "empty_change_skipped",
        nodes: 3,
        add_faults: |plan, _| {
            plan.change = 700;
            plan.standbys = 1_000;
            plan.crash = 2_000;
            plan.partition = 2_000;
            plan.cut_ms = 500;
        },
    },
    TestCase {
        holds: "a gradient that was acknowledged is in the ledger",
        mutant: "ack_before_ledger",
        nodes: 3,
        add_faults: training,
    },
    TestCase {
        holds: "bytes that a receipt was given for survive a loss of power",
        mutant: "bytes_not_synced",
        nodes: 3,
        add_faults: training,
    },
    TestCase {
        holds: "a replica that did not answer does not count as a holder of a copy",
        mutant: "receipt_of_silence",
        nodes: 3,
        add_faults: |plan, rng| {
            training(plan, rng);
            // An upload must outlive the timeout of a copy that the network has lost.
            plan.loss = 150;
            plan.crash = 0;
            plan.crash_all = 0;
            plan.worker_death = 0;
            plan.worker_pause = 0;
            plan.worker_leave = 0;
            plan.faults_ms = 90_000;
        },
    },
    TestCase {
        holds: "a round has the same sum in whatever order its contributions came",
        mutant: "sum_by_arrival",
        nodes: 3,
        add_faults: |plan, rng| {
            training(plan, rng);
            plan.faults_ms = 90_000;
        },
    },
    TestCase {
        holds: "a model comes with the state of its own round",
        mutant: "state_is_forgotten",
        nodes: 3,
        add_faults: training,
    },
    TestCase {
        holds: "a change of arguments never reaches a step that is replayed",
        mutant: "replay_with_new_arguments",
        nodes: 1,
        add_faults: |plan, rng| {
            training(plan, rng);
            plan.interruption = 500;
        },
    },
    TestCase {
        holds: "a range at an older revision returns the keys of that revision",
        mutant: "replaced_version_read",
        nodes: 3,
        add_faults: keys,
    },
    TestCase {
        holds: "a transaction succeeds only if all its comparisons hold",
        mutant: "last_compare_decides",
        nodes: 3,
        add_faults: keys,
    },
    TestCase {
        holds: "a lease of keys lasts as long as the leader confirmed",
        mutant: "kv_renewal_forgotten",
        nodes: 3,
        add_faults: keys,
    },
    TestCase {
        holds: "a watch gets each change once and in order",
        mutant: "kv_watch_skips_rest",
        nodes: 3,
        add_faults: keys,
    },
    TestCase {
        holds: "no write is accepted that begins after its token was revoked",
        mutant: "revoked_tokens_write",
        nodes: 3,
        add_faults: |plan, _| {
            plan.tokens = true;
            plan.clients = 1;
            plan.faults_ms = 20_000;
            plan.crash = 6_000;
            plan.transfer = 6_000;
            plan.stall = 6_000;
            plan.duplicates = 50;
        },
    },
    TestCase {
        holds: "jobs that each need all their trainers don't block each other",
        mutant: "pinned_shards_hold_slots",
        nodes: 1,
        add_faults: |plan, rng| {
            only_train_jobs(plan, rng);
            plan.pinned = 1_000;
            plan.workers = 2;
            plan.think_us = 200_000;
            plan.faults_ms = 3_000;
        },
    },
    TestCase {
        holds: "a process ends when its task gets another shard",
        mutant: "moved_shard_keeps_process",
        nodes: 1,
        add_faults: |plan, rng| {
            only_train_jobs(plan, rng);
            plan.pinned = 1_000;
            // The main shard must lose its machine during a step, and find no free slot.
            plan.workers = 2;
            plan.process_ms = 4_000;
            plan.worker_death = 2_000;
            plan.worker_pause = 2_000;
            plan.think_us = 3_000_000;
            plan.faults_ms = 20_000;
        },
    },
    TestCase {
        holds: "an evaluation of an elastic job waits for the main shard",
        mutant: "round_closes_without_main",
        nodes: 1,
        add_faults: |plan, rng| {
            only_train_jobs(plan, rng);
            plan.pinned = 1_000;
            plan.worker_death = 1_500;
            plan.think_us = 3_000_000;
            plan.faults_ms = 8_000;
        },
    },
    TestCase {
        holds: "a replica checks a model that only one node has computed",
        mutant: "one_witness_is_enough",
        nodes: 1,
        add_faults: |plan, rng| {
            only_train_jobs(plan, rng);
            // A worker that stays computes its models itself.
            plan.workers = 2;
            plan.worker_death = 0;
            plan.worker_pause = 0;
            plan.worker_leave = 0;
            plan.process_ms = 40;
            plan.think_us = 600_000;
            plan.faults_ms = 10_000;
        },
    },
];

fn keys(plan: &mut RunSpec, _: &mut Rng) {
    plan.kv_clients = 4;
    plan.clients = 1;
    plan.faults_ms = 20_000;
    plan.crash = 6_000;
    plan.transfer = 6_000;
}

fn training(plan: &mut RunSpec, rng: &mut Rng) {
    plan.focus_on(Focus::Training, rng);
}

/// Clients submit only train jobs, and no trainer is unruly. Only workers fail.
fn only_train_jobs(plan: &mut RunSpec, rng: &mut Rng) {
    training(plan, rng);
    plan.train_jobs = 1_000;
    plan.unruly = 0;
    plan.crash = 0;
    plan.crash_all = 0;
    plan.partition = 0;
    plan.transfer = 0;
    plan.loss = 0;
}

/// Makes followers fall behind a very short log and apply nothing for seconds.
fn far_behind(plan: &mut RunSpec, rng: &mut Rng) {
    plan.focus_on(Focus::Snapshots, rng);
    plan.faults_ms = 40_000;
    plan.clients = 1;
    plan.workers = 1;
    plan.think_us = 200_000;
    plan.stall = 1_000;
    plan.stall_ms = 4_000;
    plan.partition = 500;
    plan.cut_ms = 5_000;
    plan.change = 700;
    plan.log_tail_entries = 1;
    plan.flush_after_entries = 1;
    // A leader keeps its log for a silent follower for some election timeouts, so these are short.
    plan.tick_ms = 40;
    plan.election_ticks = 5;
    plan.delay_us = (50, 1_000);
    plan.fsync_us = 500;
}

fn run(case: &TestCase, seed: u64) -> Report {
    let mut rng = Rng::new(seed);
    let mut plan = RunSpec::without_faults(&mut rng);
    plan.inbox_max = 4_096;
    (case.add_faults)(&mut plan, &mut rng);
    run_plan(Options { seed, nodes: case.nodes, tasks: 0, sink: None }, plan)
}

/// With `RAFTGRID_MUTANT=NAME`, the tests run only the case of that bug.
fn is_chosen(mutant: &str) -> bool {
    std::env::var("RAFTGRID_MUTANT").ok().is_none_or(|name| name == mutant)
}

/// All cases take minutes, so three tests share them.
#[cfg(not(feature = "mutants"))]
mod cases_hold_without_planted_bugs {
    use super::{CASES, SEEDS, common, is_chosen, run};

    fn check_every_third_case_from(first: usize) {
        let cases = CASES.iter().skip(first).step_by(3);
        for case in cases.filter(|case| is_chosen(case.mutant)) {
            for seed in common::seeds(SEEDS) {
                let report = run(case, seed);
                let what =
                    format!("{} (as {} would break it), seed {seed}", case.holds, case.mutant);
                assert_eq!(report.violations, Vec::<String>::new(), "{what}\n{}", report.tail);
                assert!(report.entries > 5, "{what}: hardly any entries were committed");
            }
        }
    }

    #[test]
    fn first_third() {
        check_every_third_case_from(0);
    }

    #[test]
    fn second_third() {
        check_every_third_case_from(1);
    }

    #[test]
    fn last_third() {
        check_every_third_case_from(2);
    }
}

/// Plants one known bug after another.
#[cfg(feature = "mutants")]
mod planted_bugs {
    use std::ops::Range;
    use std::time::Instant;

    use raftgrid_simulator::mutants::MUTANTS;
    use raftgrid_simulator::{Many, Report, run_many};

    use super::{CASES, SEEDS, common, is_chosen, run};

    /// Random plans that may run for a bug without a case. Give a case to one that needs hundreds.
    const RANDOM_PLANS_MAX: u64 = 3_000;

    /// Runs the plans for this bug, and returns the first run that fails.
    fn first_failure(mutant: &str, seeds: Range<u64>) -> Option<Report> {
        if let Some(case) = CASES.iter().find(|case| case.mutant == mutant) {
            let mut reports = seeds.take(SEEDS as usize).map(|seed| run(case, seed));
            return reports.find(|report| !report.violations.is_empty());
        }
        let count = seeds.end - seeds.start;
        let many = Many { first: seeds.start, count, nodes: None, tasks: 0, failures_max: 1 };
        run_many(many, &|_| ()).failed.into_iter().next()
    }

    /// Returns a run that fails with the bug, and passes without it.
    fn hunt(mutant: &'static str) -> Option<Report> {
        raftgrid_base::mutant::set(mutant);
        let report = first_failure(mutant, common::seeds(RANDOM_PLANS_MAX))?;
        raftgrid_base::mutant::set("");
        let seed = report.seed;
        let control = first_failure(mutant, seed..seed + 1).map(|report| report.violations);
        assert_eq!(control, None, "seed {seed} also fails without {mutant}");
        Some(report)
    }

    #[test]
    fn each_is_found() {
        let mut mutants = MUTANTS.to_vec();
        mutants.retain(|mutant| is_chosen(mutant.name));
        assert!(!mutants.is_empty(), "RAFTGRID_MUTANT names no mutant");
        let mut missed = Vec::new();
        for mutant in mutants {
            let started = Instant::now();
            let Some(report) = hunt(mutant.name) else {
                missed.push(format!("{}: {}", mutant.name, mutant.what));
                continue;
            };
            let seeds = report.seed + 1 - common::seeds(1).start;
            let violation = &report.violations[0];
            println!("{}: {seeds} seeds, {:.0?}: {violation:.100}", mutant.name, started.elapsed());
        }
        assert_eq!(missed, Vec::<String>::new(), "no checker has noticed these bugs");
    }

    #[test]
    fn each_case_names_one() {
        for case in CASES {
            assert!(MUTANTS.iter().any(|mutant| mutant.name == case.mutant), "{}", case.holds);
        }
    }
}
