//! A third computation decides between two that differ.

use crate::common::*;
use raftgrid_proto::v1::{Command_oneof_kind as Kind, *};

const JOB: &str = "digits";

/// Returns a job with a trainer on each of three nodes, and their epochs.
fn training() -> (World, Vec<u64>) {
    let mut world = World::with_nodes();
    let epochs = world.training(JOB, |train| train.trainers = 3);
    (world, epochs)
}

/// Lets these trainers compute a shard of the open round. Returns the newest finding.
fn compute(world: &mut World, epochs: &[u64], shard: u32, results: [(u32, &str); 3]) -> Finding {
    let round = world.job(JOB).rounds_committed;
    for (turn, (at, text)) in results.into_iter().enumerate() {
        let epoch = epochs[at as usize];
        world.ok(assign_shards(JOB, round, vec![lease(shard, &trainer(JOB, at), epoch, turn > 0)]));
        // A retry is no further vote.
        for _ in 0..2 {
            world.gradient(JOB, round, shard, at, epoch, text);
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

#[test]
fn a_faulty_node_stays_known_after_going_back_with_a_change() {
    let (mut world, epochs) = training();
    world.whole_round(JOB, 0, epochs[0]);
    compute(&mut world, &epochs, 0, [(0, "a"), (1, "b"), (2, "b")]);
    world.ok(Kind::cancel_job(CancelJob { job_id: JOB.into(), ..CancelJob::default() }));
    for at in 0..3 {
        world.cancel_and_expire(&trainer(JOB, at));
    }
    let mut resume = ResumeJob { job_id: JOB.into(), ..ResumeJob::default() };
    resume.mut_changes().from_round = 1;
    resume.mut_changes().mut_task().priority = 7;
    world.ok(Kind::resume_job(resume));
    assert_eq!(world.job(JOB).get_quarantined_nodes(), [NODES[0]]);
    let finding = world.audit(JOB).findings.pop().expect("round 0 has its gradients");
    assert_eq!((&*finding.node_id, finding.is_in_model), (NODES[0], false));
}
