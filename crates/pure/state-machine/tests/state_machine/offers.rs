//! Gradients that workers hold, and their withdrawal.

use crate::common::*;
use raftgrid_proto::v1::{Command_oneof_kind as Kind, *};
use raftgrid_state_machine::{may_hold, views};

const JOB: &str = "digits";

/// Returns a job with two shards, and the lease epochs of its two trainers.
fn training(change: impl FnOnce(&mut TrainSpec)) -> (World, Vec<u64>) {
    let mut world = World::with_nodes();
    let epochs = world.training(JOB, |train| {
        train.shards = 2;
        train.rounds = 3;
        change(train);
    });
    (world, epochs)
}

fn offer(shard: u32, worker: u32, epochs: &[u64]) -> Kind {
    let stored = gradient(
        JOB,
        0,
        shard,
        &trainer(JOB, worker),
        epochs[worker as usize],
        0,
        &format!("g{shard}"),
    );
    let Kind::commit_gradient(mut commit) = stored else { unreachable!() };
    commit.mut_holder().set_token("secret".to_owned());
    commit.mut_description().set_rows(RowSpan { total: 10, count: 3, ..RowSpan::default() });
    Kind::commit_gradient(commit)
}

fn withdraw(shard: u32, position: u64) -> Kind {
    let reason = "it is gone".to_owned();
    Kind::withdraw_gradient(WithdrawGradient {
        job_id: JOB.to_owned(),
        shard,
        position,
        reason,
        ..Default::default()
    })
}

#[test]
fn an_offer_is_acknowledged_only_with_its_round_and_then_stays() {
    let (mut world, epochs) = training(|_| ());
    let position = world.must(offer(0, 0, &epochs), Outcome::OFFERED).position;
    world.must(offer(1, 1, &epochs), Outcome::OFFERED);
    world.must(offer(0, 0, &epochs), Outcome::OFFERED);
    let model = world.next_model(JOB, 0);
    world.ok(Kind::commit_model(model));
    world.must(offer(0, 0, &epochs), Outcome::DUPLICATE);
    world.must(withdraw(0, position), Outcome::STALE);
    let ledger = views::contributions(&world.rows, JOB, 0).expect("memory");
    assert!(ledger.iter().all(|row| !row.has_holder()), "no token stays in the ledger");
    let audit = world.audit(JOB);
    assert_eq!((audit.accepted, audit.lost, audit.duplicated), (2, 0, 0));
}

#[test]
fn a_withdrawal_opens_the_round_and_returns_the_rows() {
    let (mut world, epochs) = training(|_| ());
    let position = world.must(offer(0, 0, &epochs), Outcome::OFFERED).position;
    world.must(offer(1, 1, &epochs), Outcome::OFFERED);
    let summed = world.next_model(JOB, 0);
    world.now_ms += 60_000;
    world.ok(withdraw(0, position));
    assert_eq!(world.round(JOB, 0).deadline_from_ms, world.now_ms);
    assert_eq!((world.round(JOB, 0).phase, world.job(JOB).accepted), (RoundPhase::ROUND_OPEN, 1));
    world.must(Kind::commit_model(summed), Outcome::PRECONDITION);
    assert_eq!(
        views::job_row(&world.rows, JOB).expect("memory").expect("submitted").row_cursors,
        [0, 3]
    );

    assert!(
        world
            .must(offer(0, 0, &epochs), Outcome::PRECONDITION)
            .message
            .contains("needs a stored gradient")
    );
    world.must(offer(0, 1, &epochs), Outcome::OFFERED);
    world.must(withdraw(0, position), Outcome::STALE);
    let model = world.next_model(JOB, 0);
    world.ok(Kind::commit_model(model));
    assert_eq!(world.audit(JOB).get_rows().fault, "");
}

#[test]
fn a_trainer_that_was_too_late_can_get_its_shard_again_after_a_withdrawal() {
    let (mut world, epochs) = training(|train| train.quorum = 1);
    let position = world.must(offer(0, 0, &epochs), Outcome::OFFERED).position;
    world.must(offer(1, 1, &epochs), Outcome::STALE);
    assert_eq!(world.assignments(JOB, 0).len(), 2);
    world.ok(withdraw(0, position));
    assert_eq!(world.assignments(JOB, 0), []);
}

#[test]
fn a_job_that_hides_its_gradients_or_guards_against_its_workers_takes_no_offers() {
    let changes: [fn(&mut TrainSpec); 4] = [
        |train| train.private = true,
        |train| train.norm_limit = 100.0,
        |train| train.mut_combine().clip_norm = 1.0,
        |train| train.mut_combine().strategy = "median".to_owned(),
    ];
    for change in changes {
        let (mut world, epochs) = training(|train| {
            train.verify = 0.0;
            change(train);
        });
        let refusal = world.must(offer(0, 0, &epochs), Outcome::PRECONDITION);
        assert!(refusal.message.contains("needs a stored gradient"));
    }
    let mut job = JobRow::default();
    assert!(may_hold(&job, &TaskRow::default()));
    job.mut_job().mut_spec().mut_train().sites.push("hospital".to_owned());
    assert!(!may_hold(&job, &TaskRow::default()));
}

#[test]
fn a_worker_that_fails_in_each_sum_costs_a_step_ever_more_rarely() {
    let (mut world, epochs) = training(|train| train.rounds = 99);
    let mut repeated = Vec::new();
    for round in 0..30 {
        let offer_of = |shard, worker| {
            let Kind::commit_gradient(mut commit) = offer(shard, worker, &epochs) else {
                unreachable!()
            };
            commit.mut_description().clear_rows();
            Kind::commit_gradient(CommitGradient { round, ..commit })
        };
        let replies = [0, 1].map(|shard| world.run(offer_of(shard, 0)));
        for (shard, reply) in (0..).zip(replies) {
            if reply.outcome == Outcome::OFFERED {
                let Kind::withdraw_gradient(command) = withdraw(shard, reply.position) else {
                    unreachable!()
                };
                world.ok(Kind::withdraw_gradient(WithdrawGradient { round, ..command }));
                repeated.push(round);
            }
            world.must(offer_of(shard, 1), Outcome::OFFERED);
        }
        let model = world.next_model(JOB, round);
        world.ok(Kind::commit_model(model));
    }
    assert_eq!(repeated, [0, 0, 4, 4, 20, 20]);
}

#[test]
fn the_state_of_a_committed_round_survives_the_withdrawal_of_the_next_gradient() {
    let (mut world, epochs) = training(|train| train.shards = 1);
    let with_state = |round: u64, artifact: &str, replayed_rounds: u32| {
        let Kind::commit_gradient(mut commit) = offer(0, 0, &epochs) else { unreachable!() };
        let shard_state_artifact = artifact.to_owned();
        let weight_bits = commit.get_description().weight_bits;
        commit.set_description(GradientDescription {
            shard_state_artifact,
            replayed_rounds,
            weight_bits,
            ..Default::default()
        });
        Kind::commit_gradient(CommitGradient { round, ..commit })
    };
    world.must(with_state(0, "", 1), Outcome::OFFERED);
    let model = world.next_model(JOB, 0);
    world.ok(Kind::commit_model(model));
    let position = world.must(with_state(1, "", 2), Outcome::OFFERED).position;
    let state = world.begin("", "shard-state", "late");
    world.ok(commit_artifact(state, "late"));
    world.must(with_state(0, &state.to_string(), 0), Outcome::DUPLICATE);
    let Kind::withdraw_gradient(lost) = withdraw(0, position) else { unreachable!() };
    world.ok(Kind::withdraw_gradient(WithdrawGradient { round: 1, ..lost }));
    let ledger = views::contributions(&world.rows, JOB, 0).expect("memory");
    assert_eq!(ledger[0].newest_state().age, 0);
}

#[test]
fn a_sum_that_is_under_way_does_not_commit_the_steps_of_a_replaced_program() {
    let (mut world, epochs) = training(|_| ());
    world.raise_version();
    for shard in 0..2 {
        world.must(offer(shard, shard, &epochs), Outcome::OFFERED);
    }
    let sum = world.next_model(JOB, 0);
    world.ok(Kind::cancel_job(CancelJob { job_id: JOB.into(), ..CancelJob::default() }));
    for (number, epoch) in (0..).zip(&epochs) {
        world.ok(expire(&trainer(JOB, number), *epoch));
    }
    let mut resume = ResumeJob { job_id: JOB.into(), ..ResumeJob::default() };
    resume.mut_changes().task_data = br#"{"script":"train.py","args":["new"]}"#.to_vec();
    world.ok(Kind::resume_job(resume));
    world.must(Kind::commit_model(sum), Outcome::PRECONDITION);
    assert_eq!(world.job(JOB).rounds_committed, 0);
    world.check();
}
