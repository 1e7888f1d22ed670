//! Sealed rounds: aggregated once, and committed together with the next round's assignments.

use raftgrid_controllers::{Action, AggregateError, Explanation, Input};
use raftgrid_proto::v1::{
    Command_oneof_kind as Kind, CommandReply, CommitModel, FailJob, JobPhase, Outcome, RoundPhase,
};

use crate::steps::world::*;

fn sealed(trainers: u64, round: u64) -> World {
    let mut world = World::settled();
    world.trainers(trainers, trainers);
    world.step(vec![]);
    world.job(&train_job(0.0));
    world.round(1, &round_row(round, RoundPhase::ROUND_SEALED));
    world
}

fn requested_aggregations(actions: &[Action]) -> Vec<(String, u64)> {
    let request = |action: &Action| match action {
        Action::Aggregate { job_id, round } => Some((job_id.clone(), *round)),
        Action::AnswerHeartbeat { .. }
        | Action::Propose { .. }
        | Action::Explained { .. }
        | Action::KvLeaseTime { .. }
        | Action::Checkpoint { .. }
        | Action::Archive { .. }
        | Action::WakeAt(_) => None,
    };
    actions.iter().filter_map(request).collect()
}

fn aggregated(round: u64) -> Input {
    let commit = CommitModel {
        job_id: "digits".into(),
        version: round + 1,
        model_artifact: 9,
        ..CommitModel::default()
    };
    Input::Aggregated { job_id: "digits".into(), round, result: Ok(Box::new(commit)) }
}

fn failed(error: AggregateError) -> Input {
    Input::Aggregated { job_id: "digits".into(), round: 5, result: Err(error) }
}

/// Answers each request with the error. Returns the FailJob command and the number of requests
/// before it, or `None` if the leader does not give up within a day.
fn fails_after(error: &AggregateError) -> Option<(FailJob, usize)> {
    let mut world = sealed(3, 5);
    let end = world.now + 24 * 3_600_000;
    let mut requests = 0;
    let mut inputs = vec![];
    while world.now < end {
        let actions = world.step(std::mem::take(&mut inputs));
        let fail = decisions(&actions).into_iter().find_map(|kind| match kind {
            Kind::fail_job(fail) => Some(fail),
            _ => None,
        });
        if let Some(fail) = fail {
            return Some((fail, requests));
        }
        if requested_aggregations(&actions).is_empty() {
            world.now += 500;
        } else {
            requests += 1;
            inputs.push(failed(error.clone()));
        }
    }
    None
}

#[test]
fn a_sealed_round_is_aggregated_once_a_term_unless_the_result_is_lost() {
    let mut world = sealed(3, 5);
    assert_eq!(requested_aggregations(&world.step(vec![])), [("digits".to_owned(), 5)]);
    world.now += 599_999;
    assert_eq!(requested_aggregations(&world.step(vec![])), []);
    world.now += 1;
    assert_eq!(requested_aggregations(&world.step(vec![])).len(), 1, "the result was lost");
    let mut next_leader = World::new();
    next_leader.rows = world.rows.clone();
    next_leader.load();
    assert_eq!(
        requested_aggregations(&next_leader.step(vec![])),
        [("digits".to_owned(), 5)],
        "the next leader aggregates again"
    );
}

#[test]
fn commit_model_is_proposed_with_the_next_rounds_assignments() {
    let mut world = sealed(3, 5);
    world.step(vec![]);
    let actions = world.step(vec![aggregated(5)]);
    let [Action::Propose { commands, .. }, ..] = &actions[..] else {
        panic!("one proposal, not {actions:?}")
    };
    let kinds: Vec<&Kind> = commands.iter().filter_map(|command| command.kind.as_ref()).collect();
    let [Kind::commit_model(commit), Kind::assign_shards(lease)] = kinds[..] else {
        panic!("unexpected {kinds:?}")
    };
    assert_eq!((commit.version, lease.round, lease.assignments.len()), (6, 6, 6));
    // The row shows the assignments, so none is missing.
    world.round(1, &round_row(5, RoundPhase::ROUND_COMMITTED));
    let rows = lease.get_assignments().iter().map(|lease| leased(lease, false)).collect();
    world.assigned_round(1, &round_row(6, RoundPhase::ROUND_OPEN), rows);
    let actions = world.step(vec![accepted(tags(&actions)[0], 2)]);
    assert_eq!(decisions(&actions), vec![]);
}

#[test]
fn the_last_rounds_commit_leases_nothing() {
    let mut world = sealed(3, 59);
    world.step(vec![]);
    let kinds = decisions(&world.step(vec![aggregated(59)]));
    assert!(matches!(&kinds[..], [Kind::commit_model(_)]), "{kinds:?}");
}

#[test]
fn without_a_ready_trainer_the_model_is_committed_alone() {
    let mut world = sealed(0, 5);
    world.step(vec![]);
    let kinds = decisions(&world.step(vec![aggregated(5)]));
    assert!(matches!(&kinds[..], [Kind::commit_model(_)]), "{kinds:?}");
}

#[test]
fn a_lost_commit_is_proposed_again_without_summing_again() {
    let mut world = sealed(3, 5);
    world.step(vec![]);
    let actions = world.step(vec![aggregated(5)]);
    world.step(vec![Input::Proposed { tag: tags(&actions)[0], replies: None }]);
    world.now += 100;
    let actions = world.step(vec![]);
    assert_eq!(requested_aggregations(&actions), []);
    assert!(matches!(decisions(&actions)[..], [Kind::commit_model(_), Kind::assign_shards(_)]));
}

#[test]
fn a_refused_commit_is_summed_again_after_a_pause() {
    let mut world = sealed(3, 5);
    world.step(vec![]);
    let actions = world.step(vec![aggregated(5)]);
    let refusal = CommandReply { outcome: Outcome::PRECONDITION, ..CommandReply::default() };
    let tag = tags(&actions)[0];
    assert_eq!(
        requested_aggregations(
            &world.step(vec![Input::Proposed { tag, replies: Some(vec![refusal; 2]) }])
        ),
        []
    );
    world.now += 499;
    assert_eq!(requested_aggregations(&world.step(vec![])), []);
    world.now += 1;
    assert_eq!(requested_aggregations(&world.step(vec![])), [("digits".to_owned(), 5)]);
}

#[test]
fn only_errors_of_the_data_fail_the_job_and_full_disks_make_it_wait() {
    let (fail, requests) =
        fails_after(&AggregateError::Data("the next model is not finite".into()))
            .expect("it fails");
    assert_eq!((fail.phase, requests), (JobPhase::JOB_FAILED, 2));
    assert!(
        fail.reason.contains("round 6") && fail.reason.contains("not finite"),
        "{}",
        fail.reason
    );
    let (fail, requests) =
        fails_after(&AggregateError::Temporary("a fragment is missing".into())).expect("it pauses");
    assert_eq!((fail.phase, requests), (JobPhase::JOB_PAUSED, 40));
    assert!(fail.reason.contains("a fragment is missing"), "{}", fail.reason);
    assert_eq!(fails_after(&AggregateError::NoSpace("the disks are full".into())), None);
}

#[test]
fn a_late_result_of_another_round_is_ignored() {
    let mut world = sealed(3, 5);
    world.step(vec![]);
    assert_eq!(decisions(&world.step(vec![aggregated(4)])), vec![]);
    world.round(1, &round_row(5, RoundPhase::ROUND_COMMITTED));
    assert_eq!(
        decisions(&world.step(vec![aggregated(5)])),
        vec![],
        "the round is already committed"
    );
}

#[test]
fn nothing_is_summed_for_a_job_that_is_held_or_over() {
    for phase in [JobPhase::JOB_PAUSED, JobPhase::JOB_CANCELLED] {
        let mut world = sealed(3, 5);
        let mut job = train_job(0.0);
        job.mut_job().phase = phase;
        world.job(&job);
        assert_eq!(requested_aggregations(&world.step(vec![])), []);
    }
}

#[test]
fn the_explanation_of_a_trainer_names_full_disks() {
    let mut world = sealed(3, 5);
    world.step(vec![]);
    world.step(vec![failed(AggregateError::NoSpace("the disks are full".into()))]);
    let actions = world.step(vec![Input::Explain { ticket: 1, task_id: trainer_id(0) }]);
    let why = Explanation { summary: "the disks are full".into(), ..Explanation::default() };
    assert!(
        actions.contains(&Action::Explained { ticket: 1, explanation: Some(Box::new(why)) }),
        "{actions:?}"
    );
}
