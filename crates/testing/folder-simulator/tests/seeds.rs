//! Random programs keep the invariants, and each invariant catches a planted bug.

use raftgrid_folder_simulator::run;

#[cfg(not(feature = "mutants"))]
#[test]
fn no_program_breaks_an_invariant() {
    let mut completed = 0;
    let mut partial = 0;
    for seed in 1..=400 {
        let outcome = run(seed, None);
        assert_eq!(outcome.violation, None, "replay: raftgrid-folder-sim --seed {seed} --trace");
        completed += outcome.counts.get("completed").unwrap_or(&0);
        partial += outcome.counts.get("partial restores").unwrap_or(&0);
    }
    assert!(completed > 380, "only {completed} jobs have completed");
    assert!(partial > 0, "each member has always restored all files");
}

#[cfg(not(feature = "mutants"))]
#[test]
fn rare_cases_keep_the_invariants() {
    for (seed, case) in [
        (974_927_105, "a kill while a folder with its marker is copied"),
        (974_952_149, "the same with a named marker"),
        (974_983_143, "the same when only the marker is copied"),
        (974_977_221, "a save has the size and the time of a leftover"),
        (975_000_364, "a save replaces the leftover of an earlier attempt"),
        (975_012_780, "the best model is a copy of a checkpoint that is gone"),
        (974_933_798, "a member's part is deleted before it has answered"),
        (974_957_576, "shared storage has only an older and an unfinished checkpoint"),
        (974_961_145, "a kill while a large log is uploaded"),
        (974_939_222, "a folder is cleared before each of its saves has rested"),
        (974_962_189, "no save rests, and an earlier attempt has left a later step"),
        (838_817_274, "an older save is put back beside a later one on shared storage"),
    ] {
        assert_eq!(run(seed, None).violation, None, "{case}");
    }
}

#[cfg(feature = "mutants")]
#[test]
fn each_planted_bug_breaks_its_invariant() {
    let bugs = [
        ("folder_teams_ignored", '1'),
        ("folder_order_not_confirmed", '1'),
        ("folder_lowest_rank_wins", '1'),
        ("folder_deletion_takes_later_files", '1'),
        ("folder_restore_deletes_all", '2'),
        ("folder_newest_by_time", '3'),
        ("folder_all_saves_wanted", '4'),
        ("folder_logs_delay", '4'),
        ("folder_remnants_stay", '5'),
        ("folder_chunks_stay", '5'),
    ];
    let mut missed = Vec::new();
    for (name, invariant) in bugs {
        raftgrid_base::mutant::set(name);
        let is_caught = |seed: &u64| {
            run(*seed, None).violation.is_some_and(|it| it.to_string().starts_with(invariant))
        };
        let seed = (1..3_000).find(is_caught);
        println!("{name}: invariant {invariant}, seed {seed:?}");
        missed.extend(seed.is_none().then_some(name));
    }
    assert_eq!(missed, [""; 0], "no invariant has noticed these bugs");
}
