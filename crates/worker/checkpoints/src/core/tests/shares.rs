//! What each member gets of a snapshot, and which of its files need no copy.

use super::*;
use crate::core::listing::Origin;
use crate::core::share::Shares;

/// Returns the attempt after three saves. The last one names `best`.
fn after_three_saves(best: Option<&str>) -> Gang {
    let mut gang = Gang::new();
    for step in 1..=3 {
        gang.save_as_trainer(step);
        let state = format!("checkpoint-{step}/trainer_state.json");
        gang.signs(0, &state).best = best.map(str::to_owned);
        gang.settle();
    }
    gang.stored.storage = "0".to_owned();
    gang.restart()
}

/// Returns the checkpoints in which a member gets a file with this name.
fn having(gang: &Gang, rank: u32, name: &str, ranks: u32, has_failed: bool) -> Vec<u32> {
    let rules = Rules::new(&gang.spec, 2, Some(ranks)).expect("no globs");
    let share = Shares::new(&gang.stored, &rules, has_failed).of_member(rank);
    let has = |step: &u32| share.tree.entries.contains_key(&format!("checkpoint-{step}/{name}"));
    (1..=3).filter(has).collect()
}

#[test]
fn a_member_gets_the_newest_and_the_best_checkpoint_and_its_own_files() {
    let gang = after_three_saves(Some("checkpoint-1"));
    assert_eq!(gang.stored.best.as_deref(), Some("checkpoint-1"));
    assert_eq!(having(&gang, 1, "optimizer.pt", 2, false), [1, 3]);
    assert_eq!(having(&gang, 1, "rng_state_1.pth", 2, false), [1, 2, 3]);
    assert_eq!(having(&gang, 0, "rng_state_1.pth", 2, false), [1, 3]);
}

#[test]
fn after_a_failure_or_with_other_ranks_a_member_gets_everything() {
    let gang = after_three_saves(None);
    assert_eq!(having(&gang, 1, "optimizer.pt", 2, false), [3]);
    assert_eq!(having(&gang, 1, "optimizer.pt", 2, true), [1, 2, 3]);
    assert_eq!(having(&gang, 1, "optimizer.pt", 4, false), [1, 2, 3]);
}

#[test]
fn an_old_checkpoint_is_renamed_or_deleted_with_the_files_of_other_members() {
    let mut gang = after_three_saves(None);
    let given = gang.stored.clone();
    let own = paths::tree(&given.entries, "checkpoint-1").filter(|(_, it)| it.writer == 0);
    for (path, stored) in own {
        let is_restored = stored.entry.kind != Kind::Folder;
        let written = Written {
            entry: stored.entry.clone(),
            signs: Signs { is_partial: !is_restored, ..Signs::default() },
            at: 0,
            born: stored.born,
            writes: Some(u32::from(!is_restored)),
            origin: Some(Origin { path: path.clone(), is_copy: false, is_restored }),
        };
        gang.report(0).listing.written.insert(path.replace("checkpoint-1", "best"), written);
    }
    gang.delete(0, "checkpoint-1");
    gang.delete(0, "checkpoint-2");
    gang.save_as_trainer(4);
    gang.be_quiet();
    gang.settle();
    assert_eq!(gang.top(), ["best", "checkpoint-3", "checkpoint-4"]);
    let moved = &gang.stored.entries["best/rng_state_1.pth"];
    assert!(moved.has_content_of(&given.entries["checkpoint-1/rng_state_1.pth"]));
    assert_eq!(gang.remnants(1), ["checkpoint-1", "checkpoint-2"]);
}

#[test]
fn only_the_first_file_at_the_path_of_a_step_needs_no_copy() {
    for (folder, saves, is_lasting) in
        [("step-1", 1, true), ("step-1", 2, false), ("last", 1, false)]
    {
        let mut gang = Gang::new();
        (0..saves).for_each(|_| gang.write(0, folder, "state.pt"));
        gang.be_quiet();
        gang.step();
        let order = gang.coordinator.plan().and_then(|it| it.order.as_ref()).expect("it is quiet");
        assert_eq!(Vec::from_iter(order.wanted[&0].iter().map(|it| it.is_lasting)), [is_lasting]);
    }
}
