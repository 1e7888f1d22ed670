//! Deadlines of rounds.

use crate::common::*;
use raftgrid_proto::v1::{Command_oneof_kind as Kind, *};
use raftgrid_state_machine::{MemRows, views};

const JOB: &str = "digits";
const DEADLINE_MS: u64 = 10_000;

fn t(i: u32) -> String {
    trainer(JOB, i)
}

/// Four shards and two trainers. A round needs three gradients within ten seconds, and has one
/// extension.
fn rules(train: &mut TrainSpec) {
    train.shards = 4;
    train.rounds = 3;
    train.min_contributions = 3;
    train.round_deadline_ms = DEADLINE_MS;
    train.extensions_max = 1;
}

fn world(change: impl FnOnce(&mut TrainSpec)) -> (World, Vec<u64>) {
    let mut world = World::with_nodes();
    let epochs = world.training(JOB, |train| {
        rules(train);
        change(train);
    });
    (world, epochs)
}

fn seal(round: u64, extension: u32) -> Kind {
    Kind::seal_round(SealRound { job_id: JOB.into(), round, extension, ..SealRound::default() })
}

fn extend(round: u64, extension: u32) -> Kind {
    Kind::extend_round(ExtendRound {
        job_id: JOB.into(),
        round,
        extension,
        ..ExtendRound::default()
    })
}

fn resume_job() -> Kind {
    Kind::resume_job(ResumeJob { job_id: JOB.into(), ..ResumeJob::default() })
}

/// Trainer 0 sends the gradients of these shards.
fn give(world: &mut World, round: u64, shards: std::ops::Range<u32>, epoch: u64) {
    for shard in shards {
        let reply = world.gradient(JOB, round, shard, 0, epoch, &format!("g{round}.{shard}"));
        assert_eq!(reply.outcome, Outcome::OK, "{}", reply.message);
    }
}

#[test]
fn a_deadline_closes_a_round_with_its_minimum() {
    let (mut world, epochs) = world(|_| ());
    give(&mut world, 0, 0..2, epochs[0]);
    world.now_ms += DEADLINE_MS;
    assert!(world.must(seal(0, 0), Outcome::PRECONDITION).message.contains("2 of 3"));
    give(&mut world, 0, 2..3, epochs[0]);
    let due = world.round(JOB, 0).opened_at_ms + DEADLINE_MS;
    world.now_ms = due;
    assert!(
        world.must(seal(0, 1), Outcome::PRECONDITION).message.contains("extension 1"),
        "not of this extension"
    );
    world.must(seal(1, 0), Outcome::PRECONDITION);
    assert!(world.must(extend(0, 0), Outcome::PRECONDITION).message.contains("minimum"));
    world.ok(seal(0, 0));
    let round = world.round(JOB, 0);
    assert_eq!(
        (round.phase, round.accepted, round.sealed_by.as_str()),
        (RoundPhase::ROUND_SEALED, 3, "deadline")
    );
    world.must(seal(0, 0), Outcome::EXISTING);
    world.must(extend(0, 0), Outcome::STALE);

    let late = world.gradient(JOB, 0, 3, 1, epochs[1], "late");
    assert_eq!((late.outcome, world.job(JOB).stale), (Outcome::STALE, 1));
    let model = world.next_model(JOB, 0);
    world.ok(Kind::commit_model(model));
    let audit = world.audit(JOB);
    assert_eq!(
        (audit.expected, audit.accepted, audit.lost, audit.rounds_by_deadline),
        (3, 3, 0, 1)
    );
    assert_eq!(audit.reproducible, "no");
    assert!(
        audit.reproducible_reason.contains("deadline with 3 of 4"),
        "{}",
        audit.reproducible_reason
    );
    world.must(seal(0, 0), Outcome::EXISTING);
}

#[test]
fn a_deadline_has_no_effect_before_its_time() {
    let (mut world, epochs) = world(|_| ());
    give(&mut world, 0, 0..3, epochs[0]);
    world.now_ms = world.round(JOB, 0).opened_at_ms + DEADLINE_MS - 1;
    for early in [seal(0, 0), extend(0, 0)] {
        assert!(world.must(early, Outcome::PRECONDITION).message.contains("another 1 ms"));
    }
    assert_eq!(world.round(JOB, 0).phase, RoundPhase::ROUND_OPEN);
}

#[test]
fn the_quorum_closes_a_round_at_once() {
    let (mut world, epochs) = world(|train| train.quorum = 3);
    give(&mut world, 0, 0..3, epochs[0]);
    let round = world.round(JOB, 0);
    assert_eq!((round.phase, round.sealed_by.as_str()), (RoundPhase::ROUND_SEALED, "quorum"));
    let model = world.next_model(JOB, 0);
    world.ok(Kind::commit_model(model));
    let audit = world.audit(JOB);
    assert_eq!((audit.expected, audit.lost, audit.rounds_by_deadline), (3, 0, 0));
    assert!(audit.reproducible_reason.contains("quorum 3 of 4"), "{}", audit.reproducible_reason);
}

#[test]
fn an_extension_frees_the_missing_shards() {
    let (mut world, epochs) = world(|_| ());
    let leases = vec![
        lease(0, &t(0), epochs[0], false),
        lease(1, &t(1), epochs[1], false),
        lease(2, &t(1), epochs[1], false),
    ];
    world.ok(assign_shards(JOB, 0, leases));
    give(&mut world, 0, 0..1, epochs[0]);
    let to_0 = || assign_shards(JOB, 0, vec![lease(1, &t(0), epochs[0], false)]);
    world.must(to_0(), Outcome::PRECONDITION);
    world.now_ms += DEADLINE_MS;
    world.ok(extend(0, 0));
    let round = world.round(JOB, 0);
    assert_eq!((round.extensions, round.deadline_from_ms), (1, world.now_ms));
    let taken: Vec<u32> = world
        .assignments(JOB, 0)
        .iter()
        .filter(|held| held.taken)
        .map(|held| held.get_assignment().shard)
        .collect();
    assert_eq!(taken, [1, 2], "not the shard that is given");
    world.must(extend(0, 0), Outcome::PRECONDITION);
    assert_eq!(world.round(JOB, 0).extensions, 1, "the second proposal did no harm");
    world.ok(to_0());
    // The first gradient counts, the other one is compared with it.
    assert_eq!(world.gradient(JOB, 0, 1, 1, epochs[1], "g0.1").outcome, Outcome::OK);
    assert_eq!(world.gradient(JOB, 0, 1, 0, epochs[0], "g0.1").outcome, Outcome::DUPLICATE);
    assert_eq!(world.job(JOB).compared, 1);
    // Without another trainer, the same one gets the shard again.
    world.ok(assign_shards(JOB, 0, vec![lease(2, &t(1), epochs[1], false)]));
    let held = world.assignments(JOB, 0);
    let of_2: Vec<bool> = held
        .iter()
        .filter(|held| held.get_assignment().shard == 2)
        .map(|held| held.taken)
        .collect();
    assert_eq!(of_2, [false], "one lease, and it is live");
}

#[test]
fn a_job_that_trouble_paused_has_the_reason_and_resumes_with_its_gradients() {
    let (mut world, epochs) = world(|train| train.quorum = 3);
    give(&mut world, 0, 0..3, epochs[0]);
    let phase = JobPhase::JOB_PAUSED;
    let reason = "a fragment is missing";
    world.ok(Kind::fail_job(FailJob {
        job_id: JOB.into(),
        phase,
        reason: reason.into(),
        ..FailJob::default()
    }));
    let job = world.job(JOB);
    assert_eq!((job.phase, job.reason.as_str()), (phase, reason));
    assert_eq!(world.task(&t(0)).status, TaskStatus::ASSIGNED, "its trainers wait");
    world.ok(resume_job());
    let model = world.next_model(JOB, 0);
    world.ok(Kind::commit_model(model));
    let job = world.job(JOB);
    assert_eq!(
        (job.phase, job.reason.as_str(), job.rounds_committed),
        (JobPhase::JOB_RUNNING, "", 1)
    );
    assert_eq!((world.audit(JOB).accepted, world.audit(JOB).lost), (3, 0));
}

#[test]
fn a_job_pauses_after_its_last_extension_and_can_be_resumed() {
    let (mut world, epochs) = world(|_| ());
    give(&mut world, 0, 0..2, epochs[0]);
    world.now_ms += DEADLINE_MS;
    world.ok(extend(0, 0));
    world.now_ms += DEADLINE_MS;
    world.ok(extend(0, 1));
    let job = world.job(JOB);
    assert_eq!(job.phase, JobPhase::JOB_PAUSED);
    assert!(
        job.reason.contains("2 of at least 3") && job.reason.contains("missing: shards 2, 3"),
        "{}",
        job.reason
    );
    assert_eq!(world.task(&t(0)).status, TaskStatus::ASSIGNED, "its trainers wait");
    for kind in
        [seal(0, 1), extend(0, 1), assign_shards(JOB, 0, vec![lease(2, &t(0), epochs[0], false)])]
    {
        world.must(kind, Outcome::PRECONDITION);
    }
    // Gradients still count while the job is paused, but no model is committed.
    assert_eq!(world.gradient(JOB, 0, 2, 0, epochs[0], "g0.2").outcome, Outcome::OK);
    world.ok(resume_job());
    let job = world.job(JOB);
    let round = world.round(JOB, 0);
    assert_eq!((job.phase, job.reason.as_str()), (JobPhase::JOB_RUNNING, ""));
    assert_eq!(
        (round.extensions, round.extensions_before, round.deadline_from_ms),
        (2, 2, world.now_ms)
    );
    world.must(resume_job(), Outcome::EXISTING);
    world.must(extend(0, 1), Outcome::PRECONDITION);
    world.now_ms += DEADLINE_MS;
    world.ok(seal(0, 2));
    let model = world.next_model(JOB, 0);
    world.ok(Kind::commit_model(model));
    assert_eq!((world.job(JOB).extensions, world.audit(JOB).lost), (2, 0));
}

#[test]
fn a_round_can_fill_while_its_job_is_paused() {
    let (mut world, epochs) = world(|train| train.extensions_max = 0);
    world.now_ms += DEADLINE_MS;
    world.ok(extend(0, 0));
    assert_eq!(world.job(JOB).phase, JobPhase::JOB_PAUSED);
    give(&mut world, 0, 0..4, epochs[0]);
    assert_eq!(world.round(JOB, 0).phase, RoundPhase::ROUND_SEALED);
    let model = world.next_model(JOB, 0);
    world.must(Kind::commit_model(model.clone()), Outcome::PRECONDITION);
    world.ok(resume_job());
    assert_eq!(world.round(JOB, 0).extensions, 0, "a sealed round needs no other deadline");
    world.ok(Kind::commit_model(model));
}

#[test]
fn a_job_can_fail_instead_of_pausing() {
    let (mut world, epochs) = world(|train| {
        train.on_shortfall = "fail".into();
        train.extensions_max = 0;
    });
    give(&mut world, 0, 0..1, epochs[0]);
    world.now_ms += DEADLINE_MS;
    world.ok(extend(0, 0));
    let job = world.job(JOB);
    assert_eq!(job.phase, JobPhase::JOB_FAILED);
    assert!(
        job.reason.starts_with("round 1 has 1 of at least 3 gradients after 0 extensions"),
        "{}",
        job.reason
    );
    world.must(resume_job(), Outcome::PRECONDITION);
    let unknown = ResumeJob { job_id: "none".into(), ..ResumeJob::default() };
    world.must(Kind::resume_job(unknown), Outcome::NOT_FOUND);
}

#[test]
fn deadlines_that_need_all_shards_keep_a_job_reproducible() {
    let (mut world, epochs) = world(|train| train.min_contributions = 0);
    give(&mut world, 0, 0..3, epochs[0]);
    world.now_ms += DEADLINE_MS;
    world.must(seal(0, 0), Outcome::PRECONDITION);
    world.ok(extend(0, 0));
    world.ok(assign_shards(JOB, 0, vec![lease(0, &t(1), epochs[1], true)]));
    assert_eq!(world.gradient(JOB, 0, 0, 1, epochs[1], "g0.0").outcome, Outcome::DUPLICATE);
    give(&mut world, 0, 3..4, epochs[0]);
    let model = world.next_model(JOB, 0);
    world.ok(Kind::commit_model(model));
    let audit = world.audit(JOB);
    assert_eq!((audit.reproducible.as_str(), audit.extensions, audit.accepted), ("yes", 1, 4));
}

#[test]
fn the_audit_of_many_short_rounds_is_clean() {
    let (mut world, epochs) = world(|train| train.rounds = 108);
    world.unchecked = true;
    for round in 0..107 {
        let shards = if round % 2 == 0 { 3 } else { 4 };
        give(&mut world, round, 0..shards, epochs[0]);
        world.now_ms += DEADLINE_MS;
        if shards == 3 {
            world.ok(seal(round, 0));
        }
        let model = world.next_model(JOB, round);
        world.ok(Kind::commit_model(model));
    }
    world.check();
    let audit = world.audit(JOB);
    assert_eq!((audit.expected, audit.accepted, audit.lost), (54 * 3 + 53 * 4, 54 * 3 + 53 * 4, 0));
    assert!(audit.ledger_hash_verified && audit.verified_from_round > 0);
    assert_eq!(audit.rounds_by_deadline, 54);
}

#[test]
fn the_audit_finds_a_missing_contribution_in_a_short_round() {
    let (mut world, epochs) = world(|_| ());
    give(&mut world, 0, 0..3, epochs[0]);
    world.now_ms += DEADLINE_MS;
    world.ok(seal(0, 0));
    let model = world.next_model(JOB, 0);
    world.ok(Kind::commit_model(model));
    let sequence = views::job_row(&world.rows, JOB).expect("memory").expect("submitted").sequence;
    let key = raftgrid_state_machine::keys::contribution(sequence, 0, 1);
    let table = raftgrid_state_machine::Table::Contribution;
    world.rows.write(&[raftgrid_state_machine::Change { table, key, value: None }]);
    let audit = world.audit(JOB);
    assert_eq!((audit.expected, audit.lost, audit.ledger_hash_verified), (3, 1, false));
}

#[test]
fn each_invalid_setting_is_refused_by_its_name() {
    type Case = (fn(&mut TrainSpec), &'static str);
    let cases: [Case; 8] = [
        (|t| t.min_contributions = 5, "spec.train.min_contributions"),
        (
            |t| {
                t.quorum = 2;
                t.min_contributions = 3;
            },
            "spec.train.min_contributions",
        ),
        (|t| t.round_deadline_ms = 99, "spec.train.round_deadline_ms"),
        (|t| t.round_deadline_ms = u64::MAX, "spec.train.round_deadline_ms"),
        (
            |t| {
                t.min_contributions = 3;
                t.extensions_max = 0;
                t.round_deadline_ms = 0;
            },
            "spec.train.min_contributions",
        ),
        (
            |t| {
                t.min_contributions = 0;
                t.extensions_max = 1;
                t.round_deadline_ms = 0;
            },
            "spec.train.extensions_max",
        ),
        (|t| t.extensions_max = 1_001, "spec.train.extensions_max"),
        (|t| t.on_shortfall = "wait".into(), "spec.train.on_shortfall"),
    ];
    let mut world = World::with_nodes();
    for (change, field) in cases {
        let mut spec = train_spec(JOB);
        rules(spec.mut_train());
        change(spec.mut_train());
        let reply = world.must(submit_job(spec), Outcome::INVALID);
        assert!(
            reply.message.starts_with(&format!("{field}: ")),
            "{} names {field}",
            reply.message
        );
    }
}

#[test]
fn a_replay_of_deadlines_gives_the_same_rows() {
    let (mut world, epochs) = world(|_| ());
    give(&mut world, 0, 0..2, epochs[0]);
    for extension in 0..2 {
        world.now_ms += DEADLINE_MS;
        world.ok(extend(0, extension));
    }
    world.ok(resume_job());
    give(&mut world, 0, 2..4, epochs[0]);
    let model = world.next_model(JOB, 0);
    world.ok(Kind::commit_model(model));
    let mut again = MemRows::default();
    replay(&mut again, 1, &world.log);
    assert_eq!(again, world.rows);
}

#[test]
fn a_shard_moves_only_while_it_waits_behind_another_step() {
    let (mut world, epochs) = world(|_| ());
    let leases = (0..3).map(|shard| lease(shard, &t(0), epochs[0], false));
    world.ok(assign_shards(JOB, 0, leases.collect()));
    let to_1 = |shard| {
        Kind::assign_shards(AssignShards {
            job_id: JOB.into(),
            assignments: vec![lease(shard, &t(1), epochs[1], false)].into(),
            moves_waiting: true,
            ..AssignShards::default()
        })
    };
    world.must(to_1(0), Outcome::PRECONDITION);
    world.ok(to_1(2));
    give(&mut world, 0, 0..1, epochs[0]);
    world.must(to_1(1), Outcome::PRECONDITION);
    assert_eq!(world.gradient(JOB, 0, 2, 0, epochs[0], "g0.2").outcome, Outcome::STALE);
    assert_eq!(world.gradient(JOB, 0, 2, 1, epochs[1], "g0.2").outcome, Outcome::OK);
}
