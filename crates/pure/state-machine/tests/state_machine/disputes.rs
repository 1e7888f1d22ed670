//! A third computation decides between two that differ.

use crate::common::*;
use raftgrid_proto::v1::*;

const JOB: &str = "digits";

/// Returns a job with a trainer on each of three nodes, and their epochs.
fn training() -> (World, Vec<u64>) {
    let mut world = World::with_nodes();
    let epochs = world.training(JOB, |train| train.trainers = 3);
    (world, epochs)
}

/// Lets these trainers compute a shard of round 0. Returns the newest finding.
fn compute(world: &mut World, epochs: &[u64], shard: u32, results: [(u32, &str); 3]) -> Finding {
    for (turn, (at, text)) in results.into_iter().enumerate() {
        let epoch = epochs[at as usize];
        world.ok(assign_shards(JOB, 0, vec![lease(shard, &trainer(JOB, at), epoch, turn > 0)]));
        // A retry is no further vote.
        for _ in 0..2 {
            world.gradient(JOB, 0, shard, at, epoch, text);
        }
    }
    world.audit(JOB).findings.pop().expect("the results differ")
}

#[test]
fn the_node_that_is_outvoted_is_quarantined() {
    for (third, wrong, is_in_model) in
        [((2, "a"), 1, false), ((2, "b"), 0, true), ((1, "a"), 1, false)]
    {
        let (mut world, epochs) = training();
        let finding = compute(&mut world, &epochs, 0, [(0, "a"), (1, "b"), third]);
        assert_eq!((&*finding.node_id, finding.is_in_model), (NODES[wrong], is_in_model));
        assert_eq!(world.job(JOB).get_quarantined_nodes(), [NODES[wrong]]);
    }
}

#[test]
fn no_node_is_blamed_if_all_results_differ_or_one_node_has_both_votes() {
    for (third, kind) in [
        ((2, "c"), FindingKind::FINDING_NONDETERMINISTIC),
        ((1, "b"), FindingKind::FINDING_UNDECIDED),
    ] {
        let (mut world, epochs) = training();
        assert_eq!(compute(&mut world, &epochs, 0, [(0, "a"), (1, "b"), third]).kind, kind);
        assert!(world.job(JOB).quarantined_nodes.is_empty());
    }
}

#[test]
fn a_script_with_a_hidden_state_does_not_quarantine_one_node_after_another() {
    let (mut world, epochs) = training();
    compute(&mut world, &epochs, 0, [(0, "own"), (1, "fresh"), (2, "fresh")]);
    let finding = compute(&mut world, &epochs, 1, [(1, "own"), (2, "fresh"), (0, "fresh")]);
    assert_eq!(finding.kind, FindingKind::FINDING_NONDETERMINISTIC);
    assert!(world.job(JOB).quarantined_nodes.is_empty());
}
