//! Random sequences of commands. The invariants hold after each entry, and a replay of the log
//! gives the same rows, also from a snapshot.

use crate::common::*;
use crate::random_steps::{run, step, step_with_groups, task};
use proptest::prelude::*;
use raftgrid_proto::v1::{JobPhase, Phase};
use raftgrid_state_machine::{MemRows, views};

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 160,
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    /// `World::entry` checks the invariants after each entry.
    #[test]
    fn random_commands_keep_every_invariant(
        steps in prop::collection::vec(step_with_groups(), 1..120),
    ) {
        run(&steps);
    }

    /// A reader that follows the feed has the same rows as the tables.
    #[test]
    fn the_feed_leads_to_the_rows_however_commands_are_packed(
        steps in prop::collection::vec(step_with_groups(), 1..80),
        packed in 1..6_usize,
    ) {
        use raftgrid_state_machine::Table::{Digest, Request, RequestByAge};
        let mut tables = MemRows::default();
        let mut reader = MemRows::default();
        for (index, entries) in (2..).zip(run(&steps).world.log.chunks(packed)) {
            let applied = raftgrid_state_machine::apply(&tables, index, &entries.concat())
                .expect("the entry applies");
            tables.write(&applied.changes);
            reader.write(&applied.feed);
        }
        prop_assert!(
            tables
                .iter()
                .filter(|(table, ..)| ![Digest, Request, RequestByAge].contains(table))
                .eq(reader.iter())
        );
    }

    #[test]
    fn a_replay_and_a_snapshot_with_the_tail_give_the_same_rows_and_digest(
        steps in prop::collection::vec(step_with_groups(), 1..80),
        cut in 0.0..1.0_f64,
    ) {
        let world = run(&steps).world;
        let mut full = MemRows::default();
        let changes = replay(&mut full, 1, &world.log);
        prop_assert_eq!(&full, &world.rows);
        prop_assert_eq!(
            replay(&mut MemRows::default(), 1, &world.log),
            changes,
            "the changes are the same bytes"
        );

        let at = (world.log.len() as f64 * cut) as usize;
        let mut before = MemRows::default();
        replay(&mut before, 1, &world.log[..at]);
        let mut restored = MemRows::default();
        let snapshot: Vec<_> = before
            .iter()
            .map(|(table, key, value)| raftgrid_state_machine::Change {
                table,
                key: key.to_vec(),
                value: Some(value.to_vec()),
            })
            .collect();
        restored.write(&snapshot);
        replay(&mut restored, 1 + at as u64, &world.log[at..]);
        prop_assert_eq!(&restored, &full);
        prop_assert_eq!(
            views::digest(&restored).expect("memory"),
            views::digest(&full).expect("memory")
        );
    }
}

/// Checks that the random steps reach the interesting cases.
#[test]
fn random_commands_reach_committed_rounds_mismatches_and_other_rare_cases() {
    use proptest::strategy::ValueTree;
    use proptest::test_runner::{Config, RngAlgorithm, TestRng, TestRunner};
    let rng = TestRng::deterministic_rng(RngAlgorithm::ChaCha);
    let mut runner = TestRunner::new_with_rng(Config::default(), rng);
    let steps = prop::collection::vec(step(), 200);
    let mut reached = std::collections::BTreeMap::new();
    for _ in 0..120 {
        let world =
            run(&steps.new_tree(&mut runner).expect("a strategy without filters").current()).world;
        count_cases(&world, |case, count| *reached.entry(case).or_insert(0) += count);
    }
    for (case, count) in &reached {
        assert!(*count > 0, "no {case} in {reached:?}");
    }
}

/// Tells `add` how often each interesting case occurs, also if it doesn't.
fn count_cases(world: &World, mut add: impl FnMut(&'static str, u64)) {
    for n in 0..8 {
        let task = views::get_task(&world.rows, &task(n)).expect("memory");
        add("suspended", u64::from(task.is_some_and(|task| task.phase == Phase::PHASE_SUSPENDED)));
    }
    for name in ["net", "best"] {
        let versions = views::artifact_versions(&world.rows, name).expect("memory");
        add(
            "third versions",
            versions.iter().filter(|info| info.versions[0].version > 2).count() as u64,
        );
        add("models by a name", versions.iter().filter(|info| info.kind == "model").count() as u64);
    }
    let keys = views::list_kv(&world.rows, None, "", &[], 0, true).expect("memory").keys;
    add("keys of jobs", keys.iter().filter(|key| !key.job_id.is_empty()).count() as u64);
    for n in 0..6 {
        let task =
            views::get_task(&world.rows, &format!("t{n}")).expect("memory").unwrap_or_default();
        add("blocked", u64::from(task.phase == Phase::PHASE_BLOCKED));
        add("dependency failed", u64::from(task.phase == Phase::PHASE_DEPENDENCY_FAILED));
    }
    let array = views::job_row(&world.rows, "a").expect("memory").unwrap_or_default();
    add("elements", array.elements_completed.min(array.elements_failed));
    let graph = views::get_job(&world.rows, "g").expect("memory").unwrap_or_default();
    add("graphs", u64::from(graph.phase == JobPhase::JOB_COMPLETED));
    let schedule = views::schedule_row(&world.rows, "s").expect("memory").unwrap_or_default();
    add("ticks", schedule.get_schedule().fired);
    let gang = views::get_job(&world.rows, "gang").expect("memory").unwrap_or_default();
    add("gangs", gang.gang_generation);
    add("taken_down", u64::from(gang.gang_user_failures + gang.gang_infrastructure_failures));
    let jobs =
        views::list_jobs(&world.rows, None, &[], 0, Default::default()).expect("memory").jobs.len()
            as u64;
    add("removed jobs", views::meta(&world.rows).expect("memory").next_job_sequence - 1 - jobs);
    for name in ["one", "two"] {
        let job = views::get_job(&world.rows, name).expect("memory").unwrap_or_default();
        add("rounds", job.rounds_committed);
        add("rounds by deadline", job.rounds_by_deadline);
        add("extended rounds", job.extensions);
        add("paused", u64::from(job.phase == JobPhase::JOB_PAUSED));
        add("done", u64::from(job.phase == JobPhase::JOB_COMPLETED));
        add("mismatches", job.mismatches);
        add("compared", job.compared);
        add("stale", job.stale);
    }
}
