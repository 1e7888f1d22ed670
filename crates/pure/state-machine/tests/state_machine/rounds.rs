//! Rounds and the ledger. The first valid gradient of a shard counts, and others are compared with
//! it.

use crate::common::*;
use raftgrid_proto::limits::METRICS_BYTES_MAX;
use raftgrid_proto::v1::{Command_oneof_kind as Kind, *};
use raftgrid_state_machine::views;

pub(crate) const JOB: &str = "digits";

pub(crate) fn t(i: u32) -> String {
    trainer(JOB, i)
}

/// Assigns a shard of round 0 to a trainer. With `compare`, another trainer also has the shard, and
/// the results are compared.
pub(crate) fn assign_shard(world: &mut World, shard: u32, worker: u32, epoch: u64, compare: bool) {
    world.ok(assign_shards(JOB, 0, vec![lease(shard, &t(worker), epoch, compare)]));
}

#[test]
fn the_init_task_makes_the_first_model() {
    let mut world = World::with_nodes();
    world.ok(submit_job(train_spec(JOB)));
    let init = world.assign(&t(0), "node-a");
    let other = world.assign(&t(1), "node-b");
    let model = world.begin(JOB, "model", "m0");
    let by = |change: &dyn Fn(&mut CommitModel)| {
        let Kind::commit_model(mut commit) = model_0(JOB, init, model, "m0") else {
            unreachable!()
        };
        change(&mut commit);
        Kind::commit_model(commit)
    };
    let cases: Vec<(Kind, Outcome)> = vec![
        (by(&|c| c.epoch = init + 1), Outcome::STALE_LEASE),
        (by(&|c| c.job_id = "none".into()), Outcome::NOT_FOUND),
        (by(&|c| c.model_digest.clear()), Outcome::INVALID),
        (by(&|c| c.model_digest = sha("x")), Outcome::PRECONDITION),
        (by(&|c| c.model_artifact = 7), Outcome::NOT_FOUND),
        (by(&|c| c.optimizer_state_artifact = model), Outcome::INVALID),
        (by(&|c| c.mut_optimizer().algorithm = "magic".into()), Outcome::INVALID),
        (by(&|c| c.mut_optimizer().learning_rate = f64::NAN), Outcome::INVALID),
        (by(&|c| c.model_receipts.clear()), Outcome::PRECONDITION),
        (by(&|c| c.version = 1), Outcome::INVALID),
    ];
    for (kind, outcome) in cases {
        world.must(kind, outcome);
        assert!(!world.job(JOB).has_model);
    }
    world.ok(by(&|_| ()));
    let job = world.job(JOB);
    assert_eq!((job.phase, job.has_model, job.model_version), (JobPhase::JOB_RUNNING, true, 0));
    let round = world.round(JOB, 0);
    assert_eq!(
        (round.phase, round.model_artifact, round.model_id),
        (RoundPhase::ROUND_OPEN, model, sha("m0"))
    );
    world.must(by(&|_| ()), Outcome::EXISTING);
    world.must(
        by(&|c| {
            c.task_id = t(1);
            c.epoch = other;
        }),
        Outcome::EXISTING,
    );
    world.must(
        by(&|c| {
            c.task_id = t(1);
            c.model_digest = sha("x");
        }),
        Outcome::MISMATCH,
    );
}

/// The init task lost its lease, and two other trainers have all slots.
#[test]
fn another_trainer_makes_the_first_model_if_the_init_task_has_no_lease() {
    let mut world = World::with_nodes();
    world.ok(submit_job(train_spec(JOB)));
    let init = world.assign(&t(0), "node-a");
    let other = world.assign(&t(1), "node-b");
    let model = world.begin(JOB, "model", "m0");
    let made_by = |i: u32, epoch: u64| {
        let Kind::commit_model(mut commit) = model_0(JOB, epoch, model, "m0") else {
            unreachable!()
        };
        commit.task_id = t(i);
        Kind::commit_model(commit)
    };
    let maker = |world: &World| {
        let job_row = views::job_row(&world.rows, JOB).unwrap().unwrap();
        views::first_model_maker(&world.rows, &job_row).unwrap()
    };
    world.ok(expire(&t(0), init));
    assert_eq!(maker(&world), Some(t(1)));
    let init = world.assign(&t(0), "node-a");
    assert_eq!(maker(&world), Some(t(0)), "it goes before the others");
    world.ok(expire(&t(0), init));
    world.must(made_by(0, init), Outcome::STALE_LEASE);
    world.must(made_by(1, other + 1), Outcome::STALE_LEASE);
    // The model counts, although the init task has a lease again.
    let init = world.assign(&t(0), "node-a");
    assert!(!world.job(JOB).has_model);
    world.ok(made_by(1, other));
    assert!(world.job(JOB).has_model);
    world.must(made_by(0, init), Outcome::EXISTING);
    world.ok(expire(&t(0), init));
    world.ok(expire(&t(1), other));
    assert_eq!(maker(&world), None);
}

#[test]
fn invalid_gradients_are_refused() {
    let mut world = World::with_nodes();
    let epochs = world.training(JOB, |_| ());
    world.ok(submit("alone", |_| ()));
    let alone = world.assign("alone", "node-c");
    let artifact = world.begin(JOB, "gradient", "g");
    let foreign = world.begin("", "gradient", "h");
    let with = |change: &dyn Fn(&mut CommitGradient)| {
        let Kind::commit_gradient(mut commit) =
            gradient(JOB, 0, 0, &t(0), epochs[0], artifact, "g")
        else {
            unreachable!()
        };
        change(&mut commit);
        Kind::commit_gradient(commit)
    };
    let cases: Vec<(Kind, Outcome)> = vec![
        (with(&|c| c.job_id = "none".into()), Outcome::NOT_FOUND),
        (with(&|c| c.shard = 2), Outcome::INVALID),
        (with(&|c| c.digest = vec![1]), Outcome::INVALID),
        (with(&|c| c.mut_description().weight_bits = (-1.0_f64).to_bits()), Outcome::INVALID),
        (with(&|c| c.mut_description().weight_bits = f64::NAN.to_bits()), Outcome::INVALID),
        (
            with(&|c| c.mut_description().metrics_json = " ".repeat(METRICS_BYTES_MAX + 1)),
            Outcome::INVALID,
        ),
        (with(&|c| c.round = 1), Outcome::PRECONDITION),
        (with(&|c| c.task_id = "none".into()), Outcome::NOT_FOUND),
        (with(&|c| (c.task_id, c.epoch) = ("alone".into(), alone)), Outcome::PRECONDITION),
        (with(&|c| c.epoch = 0), Outcome::STALE_LEASE),
        (with(&|c| c.epoch += 1), Outcome::STALE_LEASE),
        (with(&|c| c.artifact_id = 7), Outcome::NOT_FOUND),
        (with(&|c| c.artifact_id = foreign), Outcome::PRECONDITION),
        (with(&|c| c.total_bytes = 9), Outcome::PRECONDITION),
        (with(&|c| c.receipts.truncate(1)), Outcome::PRECONDITION),
        (with(&|c| c.receipts[1].digest = sha("x")), Outcome::MISMATCH),
    ];
    for (kind, outcome) in cases {
        world.must(kind, outcome);
        assert_eq!((world.job(JOB).accepted, world.round(JOB, 0).accepted), (0, 0));
    }
    world.ok(with(&|_| ()));
    assert_eq!((world.job(JOB).accepted, world.round(JOB, 0).accepted), (1, 1));
    let reused = with(&|c| c.shard = 1);
    assert!(
        world.must(reused, Outcome::PRECONDITION).message.contains("COMMITTED"),
        "bytes count for one shard only"
    );
}

#[test]
fn a_resent_gradient_is_a_duplicate_even_after_its_lease_ended() {
    let mut world = World::with_nodes();
    let epochs = world.training(JOB, |_| ());
    let first = world.gradient(JOB, 0, 0, 0, epochs[0], "g");
    assert_eq!(first.outcome, Outcome::OK);
    let again = world.gradient(JOB, 0, 0, 0, epochs[0], "g");
    assert_eq!((again.outcome, again.position), (Outcome::DUPLICATE, first.position));
    world.ok(expire(&t(0), epochs[0]));
    assert_eq!(world.gradient(JOB, 0, 0, 0, epochs[0], "g").outcome, Outcome::DUPLICATE);
    assert_eq!(world.gradient(JOB, 0, 1, 0, epochs[0], "h").outcome, Outcome::STALE_LEASE);
    let job = world.job(JOB);
    assert_eq!((job.accepted, job.duplicates, job.compared), (1, 2, 0));
}

#[test]
fn another_attempt_with_equal_bytes_is_compared_once() {
    let mut world = World::with_nodes();
    let epochs = world.training(JOB, |_| ());
    let leases = vec![lease(0, &t(0), epochs[0], false), lease(0, &t(1), epochs[1], true)];
    world.ok(assign_shards(JOB, 0, leases));
    assert_eq!(world.gradient(JOB, 0, 0, 0, epochs[0], "g").outcome, Outcome::OK);
    for _ in 0..2 {
        assert_eq!(world.gradient(JOB, 0, 0, 1, epochs[1], "g").outcome, Outcome::DUPLICATE);
    }
    let job = world.job(JOB);
    assert_eq!(
        (job.accepted, job.duplicates, job.compared),
        (1, 2, 1),
        "its retry is not a second comparison"
    );
    assert!(world.assignments(JOB, 0).iter().all(|lease| lease.answered));
    assert_eq!(world.audit(JOB).reproducible, "yes");
}

#[test]
fn an_equal_gradient_of_another_attempt_is_compared_once() {
    let mut world = World::with_nodes();
    let epochs = world.training(JOB, |_| ());
    assign_shard(&mut world, 0, 0, epochs[0], false);
    assign_shard(&mut world, 0, 1, epochs[1], true);
    world.gradient(JOB, 0, 0, 0, epochs[0], "g");
    for _ in 0..3 {
        assert_eq!(world.gradient(JOB, 0, 0, 1, epochs[1], "g").outcome, Outcome::DUPLICATE);
    }
    assert_eq!(world.job(JOB).compared, 1);
}

#[test]
fn different_bytes_are_recorded_as_a_mismatch() {
    let mut world = World::with_nodes();
    let epochs = world.training(JOB, |_| ());
    assign_shard(&mut world, 1, 0, epochs[0], false);
    assign_shard(&mut world, 1, 1, epochs[1], true);
    world.gradient(JOB, 0, 1, 0, epochs[0], "g");
    for _ in 0..2 {
        assert_eq!(world.gradient(JOB, 0, 1, 1, epochs[1], "other").outcome, Outcome::MISMATCH);
    }
    let job = world.job(JOB);
    assert_eq!((job.accepted, job.mismatches, job.compared), (1, 1, 0));
    let ledger = views::contributions(&world.rows, JOB, 0).expect("memory");
    assert_eq!(
        (ledger[0].digest.clone(), ledger[0].refused.len()),
        (sha("g"), 1),
        "the first one stays"
    );
    let audit = world.audit(JOB);
    assert_eq!(audit.reproducible, "no");
    for part in [
        "round 0 shard 1",
        "attempt 1 of digits/trainer-0 on node node-a",
        "digits/trainer-1 on node node-b",
    ] {
        assert!(
            audit.reproducible_reason.contains(part),
            "\"{}\" names {part}",
            audit.reproducible_reason
        );
    }
    let outcomes: Vec<&str> = audit.contributions.iter().map(|c| c.outcome.as_str()).collect();
    assert_eq!(outcomes, ["ACCEPTED", "MISMATCH"]);
}

#[test]
fn a_second_gradient_of_a_private_job_is_stale_and_no_mismatch() {
    let mut world = World::with_nodes();
    let epochs = world.training(JOB, |train| train.private = true);
    assign_shard(&mut world, 1, 0, epochs[0], false);
    assign_shard(&mut world, 1, 1, epochs[1], true);
    world.gradient(JOB, 0, 1, 0, epochs[0], "g");
    assert_eq!(world.gradient(JOB, 0, 1, 0, epochs[0], "g").outcome, Outcome::DUPLICATE);
    assert_eq!(world.gradient(JOB, 0, 1, 1, epochs[1], "other").outcome, Outcome::STALE);
    let audit = world.audit(JOB);
    assert_eq!((audit.stale, audit.mismatches, audit.reproducible.as_str()), (1, 0, "no"));
    assert!(audit.reproducible_reason.contains("private"), "{}", audit.reproducible_reason);
}

#[test]
fn two_different_gradients_of_one_attempt_are_a_mismatch() {
    let mut world = World::with_nodes();
    let epochs = world.training(JOB, |_| ());
    world.gradient(JOB, 0, 0, 0, epochs[0], "g");
    assert_eq!(world.gradient(JOB, 0, 0, 0, epochs[0], "h").outcome, Outcome::MISMATCH);
    assert_eq!(world.job(JOB).mismatches, 1);
}

#[test]
fn the_list_of_mismatches_is_limited_but_not_their_count() {
    let mut world = World::with_nodes();
    let mut epoch = world.training(JOB, |_| ())[0];
    world.gradient(JOB, 0, 0, 0, epoch, "g");
    for n in 0..12 {
        world.ok(expire(&t(0), epoch));
        epoch = world.assign(&t(0), "node-a");
        assign_shard(&mut world, 0, 0, epoch, true);
        assert_eq!(
            world.gradient(JOB, 0, 0, 0, epoch, &format!("x{n}")).outcome,
            Outcome::MISMATCH
        );
    }
    assert_eq!(world.job(JOB).mismatches, 12);
    assert_eq!(views::contributions(&world.rows, JOB, 0).expect("memory")[0].refused.len(), 8);
}

#[test]
fn a_closed_round_compares_gradients_and_accepts_none() {
    let mut world = World::with_nodes();
    let epochs = world.training(JOB, |train| train.quorum = 1);
    assign_shard(&mut world, 0, 0, epochs[0], false);
    assign_shard(&mut world, 0, 1, epochs[1], true);
    world.gradient(JOB, 0, 0, 0, epochs[0], "g");
    assert_eq!(
        world.round(JOB, 0).phase,
        RoundPhase::ROUND_SEALED,
        "sealed inside the apply that filled it"
    );
    assert_eq!(world.gradient(JOB, 0, 1, 1, epochs[1], "late").outcome, Outcome::STALE);
    let model = world.next_model(JOB, 0);
    world.ok(Kind::commit_model(model));
    assert_eq!(world.gradient(JOB, 0, 0, 1, epochs[1], "g").outcome, Outcome::DUPLICATE);
    assert_eq!(world.gradient(JOB, 0, 1, 1, epochs[1], "late").outcome, Outcome::STALE);
    let job = world.job(JOB);
    assert_eq!((job.accepted, job.stale, job.compared), (1, 2, 1));
    assert_eq!(world.audit(JOB).reproducible, "no", "who was first depends on time");
}

#[test]
fn a_verification_can_arrive_after_its_round_closed() {
    let mut world = World::with_nodes();
    let epochs = world.training(JOB, |_| ());
    world.whole_round(JOB, 0, epochs[0]);
    world.must(
        assign_shards(JOB, 0, vec![lease(0, &t(1), epochs[1], false)]),
        Outcome::PRECONDITION,
    );
    world
        .must(assign_shards(JOB, 0, vec![lease(0, &t(0), epochs[0], true)]), Outcome::PRECONDITION);
    world.ok(assign_shards(JOB, 0, vec![lease(0, &t(1), epochs[1], true)]));
    assert_eq!(world.gradient(JOB, 0, 0, 1, epochs[1], "other").outcome, Outcome::MISMATCH);
    assert!(world.assignments(JOB, 0).iter().any(|l| l.answered && l.get_assignment().verify));
    assert_eq!(world.audit(JOB).reproducible, "no");
}

#[test]
fn shards_are_free_again_when_their_trainer_ends() {
    let mut world = World::with_nodes();
    let epochs = world.training(JOB, |_| ());
    let one = |shard, i: u32, epoch| assign_shards(JOB, 0, vec![lease(shard, &t(i), epoch, false)]);
    let cases = [
        (assign_shards("none", 0, vec![lease(0, &t(0), epochs[0], false)]), Outcome::NOT_FOUND),
        (assign_shards(JOB, 0, Vec::new()), Outcome::INVALID),
        (assign_shards(JOB, 1, vec![lease(0, &t(0), epochs[0], false)]), Outcome::PRECONDITION),
        (one(2, 0, epochs[0]), Outcome::INVALID),
        (one(0, 0, epochs[0] + 1), Outcome::STALE_LEASE),
        (assign_shards(JOB, 0, vec![lease(0, &t(1), epochs[1], true)]), Outcome::PRECONDITION),
    ];
    for (kind, outcome) in cases {
        world.must(kind, outcome);
    }
    world.ok(one(0, 0, epochs[0]));
    world.ok(one(0, 0, epochs[0]));
    assert_eq!(world.assignments(JOB, 0).len(), 1, "the same lease again is the same lease");
    let both = vec![lease(1, &t(1), epochs[1], false), lease(0, &t(1), epochs[1], false)];
    world.must(assign_shards(JOB, 0, both), Outcome::PRECONDITION);
    assert_eq!(world.assignments(JOB, 0).len(), 1, "all or nothing");
    world.ok(expire(&t(0), epochs[0]));
    world.ok(one(0, 1, epochs[1]));
    let held = world.assignments(JOB, 0);
    assert_eq!(
        (held.len(), held[0].get_assignment().epoch),
        (1, epochs[1]),
        "the dead lease is gone"
    );
    world.gradient(JOB, 0, 0, 1, epochs[1], "g");
    world.must(one(0, 1, epochs[1] + 1), Outcome::STALE_LEASE);
    let again = world.assign(&t(0), "node-a");
    world.must(one(0, 0, again), Outcome::PRECONDITION);
}

#[test]
fn a_rejected_shard_can_be_leased_to_the_same_attempt_again() {
    let mut world = World::with_nodes();
    let epochs = world.training(JOB, |_| ());
    let again = || assign_shards(JOB, 0, vec![lease(0, &t(0), epochs[0], false)]);
    world.ok(again());
    world.ok(reject(JOB, 0, 0, 0, epochs[0], "n"));
    assert!(world.assignments(JOB, 0)[0].answered);
    world.ok(again());
    let leases = world.assignments(JOB, 0);
    assert_eq!((leases.len(), leases[0].answered), (1, false));
}

#[test]
fn a_trainer_is_ready_until_its_lease_ends() {
    let mut world = World::with_nodes();
    let epochs = world.training(JOB, |_| ());
    let ready = |task_id: &str, epoch, model_given, model_version| {
        let task_id = task_id.to_owned();
        Kind::trainer_ready(TrainerReady {
            task_id,
            epoch,
            model_given,
            model_version,
            ..TrainerReady::default()
        })
    };
    world.must(ready(&t(0), epochs[0] + 1, false, 0), Outcome::STALE_LEASE);
    world.ok(submit("alone", |_| ()));
    let alone = world.assign("alone", "node-c");
    world.must(ready("alone", alone, false, 0), Outcome::PRECONDITION);
    world.ok(ready(&t(0), epochs[0], false, 0));
    world.must(ready(&t(0), epochs[0], false, 0), Outcome::EXISTING);
    world.ok(ready(&t(0), epochs[0], true, 0));
    let first = world.row(&t(0)).model_given_position;
    world.ok(ready(&t(0), epochs[0], true, 0));
    let second = world.row(&t(0)).model_given_position;
    assert!(
        0 < first && first < second,
        "the same model given again is remembered, too: {first}, {second}"
    );
    world.ok(ready(&t(0), epochs[0], true, 1));
    let row = world.row(&t(0));
    assert_eq!((row.ready, row.model_given, row.model_given_version), (true, true, 1));
    world.must(ready(&t(0), epochs[0], false, 0), Outcome::EXISTING);
    assert_eq!(
        world.row(&t(0)).model_given_position,
        row.model_given_position,
        "no model was given"
    );
    world.ok(expire(&t(0), epochs[0]));
    let row = world.row(&t(0));
    assert!(
        !row.ready && !row.model_given && row.model_given_position == 0,
        "it belonged to the lease"
    );
}

#[test]
fn a_model_needs_a_closed_round_and_the_hash_of_its_ledger() {
    let mut world = World::with_nodes();
    let epochs = world.training(JOB, |_| ());
    world.gradient(JOB, 0, 0, 0, epochs[0], "a");
    let early = world.next_model(JOB, 0);
    world.must(Kind::commit_model(early), Outcome::PRECONDITION);
    world.must(
        Kind::seal_round(SealRound { job_id: JOB.into(), ..SealRound::default() }),
        Outcome::PRECONDITION,
    );
    world.gradient(JOB, 0, 1, 1, epochs[1], "b");
    world.must(
        Kind::seal_round(SealRound { job_id: JOB.into(), ..SealRound::default() }),
        Outcome::EXISTING,
    );
    let right = world.next_model(JOB, 0);
    type Change = fn(&mut CommitModel);
    let cases: [(Change, Outcome); 7] = [
        (|c| c.inputs_hash[0] ^= 1, Outcome::MISMATCH),
        (|c| c.version = 2, Outcome::PRECONDITION),
        (|c| c.optimizer_state_artifact = 0, Outcome::NOT_FOUND),
        (|c| c.optimizer_state_artifact = c.model_artifact, Outcome::INVALID),
        (|c| c.update_digest.clear(), Outcome::INVALID),
        (|c| c.model_artifact = c.update_parts[0].artifact_id, Outcome::PRECONDITION),
        (|c| c.update_parts[0].receipts.truncate(1), Outcome::PRECONDITION),
    ];
    for (change, outcome) in cases {
        let mut wrong = right.clone();
        change(&mut wrong);
        world.must(Kind::commit_model(wrong), outcome);
        assert_eq!(world.job(JOB).model_version, 0);
    }
    world.ok(Kind::commit_model(right.clone()));
    let job = world.job(JOB);
    assert_eq!(
        (job.model_version, job.rounds_committed, job.model_digest.clone()),
        (1, 1, sha(&model_text(JOB, 1)))
    );
    assert_eq!(job.metrics_json, right.metrics_json);
    let done = world.round(JOB, 0);
    let open = world.round(JOB, 1);
    assert_eq!((done.phase, open.phase), (RoundPhase::ROUND_COMMITTED, RoundPhase::ROUND_OPEN));
    assert_eq!((&open.model_id, open.model_blake3), (&done.chain_hash, model_blake3(JOB, 1)));
    assert_eq!(job.ledger_hash, done.chain_hash);
    assert!(done.committed_position > 0);
    world.must(Kind::commit_model(right.clone()), Outcome::EXISTING);
    let mut other = right;
    other.update_digest = sha("other");
    world.must(Kind::commit_model(other), Outcome::MISMATCH);
}

#[test]
fn a_job_ends_if_a_shard_is_rejected_on_two_nodes() {
    let mut world = World::with_nodes();
    let epochs = world.training(JOB, |_| ());
    world.must(reject(JOB, 0, 0, 0, epochs[0] + 1, "n"), Outcome::STALE_LEASE);
    world.ok(reject(JOB, 0, 0, 0, epochs[0], "n"));
    world.must(reject(JOB, 0, 0, 0, epochs[0], "n"), Outcome::EXISTING);
    world.ok(reject(JOB, 0, 0, 0, epochs[0], "n2"));
    assert_eq!(
        (world.job(JOB).phase, world.job(JOB).rejected),
        (JobPhase::JOB_RUNNING, 2),
        "one node only"
    );
    world.ok(reject(JOB, 0, 1, 1, epochs[1], "n"));
    assert_eq!(world.job(JOB).phase, JobPhase::JOB_RUNNING, "another shard");
    world.ok(reject(JOB, 0, 0, 1, epochs[1], "n"));
    let job = world.job(JOB);
    assert_eq!(job.phase, JobPhase::JOB_REJECTED);
    for part in ["round 1 shard 0", "node-a (not finite)", "node-b (not finite)"] {
        assert!(job.reason.contains(part), "{}", job.reason);
    }
}

#[test]
fn a_rejection_does_not_end_the_job_if_the_shard_was_accepted() {
    let mut world = World::with_nodes();
    let epochs = world.training(JOB, |train| train.trainers = 3);
    assign_shard(&mut world, 0, 0, epochs[0], false);
    assign_shard(&mut world, 0, 2, epochs[2], true);
    world.ok(reject(JOB, 0, 0, 0, epochs[0], "n"));
    assert_eq!(
        world.gradient(JOB, 0, 0, 1, epochs[1], "g").outcome,
        Outcome::OK,
        "the second node passes"
    );
    world.ok(reject(JOB, 0, 0, 2, epochs[2], "n"));
    assert_eq!(world.job(JOB).phase, JobPhase::JOB_RUNNING);
}

#[test]
fn different_platform_fingerprints_are_noted_or_refused() {
    for pinned in [false, true] {
        let mut world = World::with_nodes();
        let epochs = world
            .training(JOB, |train| train.platform = if pinned { "same" } else { "" }.to_owned());
        world.gradient(JOB, 0, 0, 0, epochs[0], "g");
        assign_shard(&mut world, 1, 1, epochs[1], false);
        let artifact = world.begin(JOB, "gradient", "h");
        let Kind::commit_gradient(mut other) = gradient(JOB, 0, 1, &t(1), epochs[1], artifact, "h")
        else {
            unreachable!()
        };
        other.mut_description().platform_fingerprint = b"aarch64".to_vec();
        let outcome = if pinned { Outcome::REJECTED } else { Outcome::OK };
        world.must(Kind::commit_gradient(other), outcome);
        let audit = world.audit(JOB);
        if pinned {
            assert_eq!(audit.reproducible, "unverified");
            let lease = &world.assignments(JOB, 0)[0];
            assert!(lease.answered, "otherwise the trainer would compute the shard again, forever");
            assert_eq!(world.job(JOB).quarantined_nodes.to_vec(), ["node-b"]);
        } else {
            assert_eq!(audit.reproducible, "no");
            let reason = audit.reproducible_reason;
            assert!(reason.contains("round 0 shard 1 on node node-b differs"), "{reason}");
        }
    }
}

/// Sends the answer of a shard without data.
fn skip(world: &mut World, shard: u32, epoch: u64) {
    let text = format!("zeros {shard}");
    let artifact = world.begin(JOB, "gradient", &text);
    let Kind::commit_gradient(mut empty) = gradient(JOB, 0, shard, &t(0), epoch, artifact, &text)
    else {
        unreachable!()
    };
    empty.mut_description().weight_bits = 0;
    world.ok(Kind::commit_gradient(empty));
}

#[test]
fn shards_without_data_close_a_round_only_when_all_have_answered() {
    let mut world = World::with_nodes();
    let epochs = world.training(JOB, |train| {
        train.shards = 3;
        train.quorum = 1;
    });
    skip(&mut world, 0, epochs[0]);
    skip(&mut world, 1, epochs[0]);
    assert_eq!(world.round(JOB, 0).phase, RoundPhase::ROUND_OPEN, "the quorum needs a gradient");
    let mut other = world.clone();
    other.gradient(JOB, 0, 2, 0, epochs[0], "g");
    assert_eq!(other.round(JOB, 0).phase, RoundPhase::ROUND_SEALED);
    skip(&mut world, 2, epochs[0]);
    assert_eq!(world.round(JOB, 0).phase, RoundPhase::ROUND_SEALED);
}

#[test]
fn a_gradient_writes_as_many_bytes_with_1024_shards_as_with_8() {
    let written = |shards: u32| -> usize {
        let mut world = World::with_nodes();
        let epoch = world.training(JOB, |train| train.shards = shards)[0];
        world.ok(assign_shards(
            JOB,
            0,
            (0..shards).map(|shard| lease(shard, &t(0), epoch, false)).collect(),
        ));
        let mut rows = world.rows.clone();
        let index = world.index;
        let entries = world.log.len();
        assert_eq!(world.gradient(JOB, 0, 3, 0, epoch, "g").outcome, Outcome::OK);
        let changes = replay(&mut rows, index, &world.log[entries..]).concat();
        changes
            .iter()
            .map(|change| change.key.len() + change.value.as_ref().map_or(0, Vec::len))
            .sum()
    };
    let few = written(8);
    let many = written(1_024);
    // The rows of the job and the round contain the number, and 1,024 takes one byte more than 8.
    assert!(many <= few + 8, "{few} bytes with 8 shards, {many} with 1,024");
}

/// Trainers compute in this order, and rounds that don't wait for all shards rotate it.
#[test]
fn assignments_keep_their_order() {
    let mut world = World::with_nodes();
    let epoch = world.training(JOB, |train| train.shards = 3)[0];
    for shard in [2, 0, 1] {
        world.ok(assign_shards(JOB, 0, vec![lease(shard, &t(0), epoch, false)]));
    }
    let shards: Vec<u32> =
        world.assignments(JOB, 0).iter().map(|held| held.get_assignment().shard).collect();
    assert_eq!(shards, [2, 0, 1]);
}

#[test]
fn a_second_computation_counts_as_a_mismatch_only_beyond_the_tolerance() {
    let mut world = World::with_nodes();
    let epoch = world.training("noisy", |it| {
        it.shards = 2;
        it.trainers = 1;
        it.tolerance = 0.01;
    })[0];
    let mut send = |text: &str, sketch: &[f32]| {
        let artifact = world.begin("noisy", "gradient", text);
        let kind = gradient("noisy", 0, 0, &trainer("noisy", 0), epoch, artifact, text);
        let Kind::commit_gradient(mut commit) = kind else { unreachable!() };
        commit.mut_description().sketch =
            sketch.iter().flat_map(|value| value.to_le_bytes()).collect();
        world.run(Kind::commit_gradient(commit));
        let audit = world.audit("noisy");
        (audit.reproducible, audit.within_tolerance, audit.mismatches)
    };
    send("first", &[3.0, 4.0]);
    assert_eq!(send("close", &[3.0, 4.04]), ("within tolerance".into(), 1, 0));
    for (mismatches, sketch) in (1..).zip([&[3.0, 4.06][..], &[3.0, f32::NAN], &[3.0], &[]]) {
        assert_eq!(send(&format!("{sketch:?}"), sketch), ("no".into(), 1, mismatches));
    }
}

#[test]
fn many_rounds_in_a_row_with_a_skipped_step_pause_the_job() {
    let mut world = World::with_nodes();
    let epoch = world.training("bad", |it| {
        it.shards = 1;
        it.trainers = 1;
        it.rounds = 99;
    })[0];
    for round in 0..24 {
        assert_eq!(world.job("bad").phase, JobPhase::JOB_RUNNING);
        let artifact = world.begin("bad", "gradient", &format!("g{round}"));
        let kind =
            gradient("bad", round, 0, &trainer("bad", 0), epoch, artifact, &format!("g{round}"));
        let Kind::commit_gradient(mut commit) = kind else { unreachable!() };
        commit.mut_description().skipped = round != 3;
        world.ok(Kind::commit_gradient(commit));
        let model = world.next_model("bad", round);
        world.ok(Kind::commit_model(model));
    }
    assert_eq!((world.job("bad").phase, world.audit("bad").skipped), (JobPhase::JOB_PAUSED, 23));
}
