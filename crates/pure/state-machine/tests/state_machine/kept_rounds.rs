//! Rounds that a job keeps, and jobs that begin at one.

use crate::common::*;
use raftgrid_proto::v1::{Command_oneof_kind as Kind, *};
use raftgrid_state_machine::limits::{KEPT_ROUNDS_MAX, LEDGER_ROUNDS};
use raftgrid_state_machine::{Rows, Table, views};

const JOB: &str = "digits";

/// Returns a job with two shards after some rounds, and its trainer's epoch.
fn after(rounds: u64, change: impl FnOnce(&mut TrainSpec)) -> (World, u64) {
    let mut world = World::with_nodes();
    let epoch = world.training(JOB, |it| {
        it.shards = 2;
        it.trainers = 1;
        it.rounds = 999;
        it.retain_rounds = 2;
        it.keep_bytes = 0;
        change(it);
    })[0];
    world.unchecked = true;
    (0..rounds).for_each(|round| world.whole_round(JOB, round, epoch));
    world.unchecked = false;
    (world, epoch)
}

fn branch(origin: &str, change: impl FnOnce(&mut TrainSpec)) -> Kind {
    let mut spec = train_spec("branch");
    let train = spec.mut_train();
    train.shards = 2;
    train.trainers = 1;
    train.rounds = 999;
    train.origin = origin.to_owned();
    change(train);
    submit_job(spec)
}

/// Lets the trainer offer its own model twice, as after a lost reply. Returns its epoch.
fn begin_training(world: &mut World, job: &str) -> u64 {
    let epoch = world.assign(&trainer(job, 0), NODES[0]);
    let model = world.begin(job, "model", "unused");
    world.ok(model_0(job, epoch, model, "unused"));
    let again = world.must(model_0(job, epoch, model, "unused"), Outcome::EXISTING);
    assert_eq!(
        again.message.is_empty(),
        world.job(job).first_round == 0,
        "a worker caches its model without one"
    );
    epoch
}

fn cancel_job(world: &mut World, job: &str) {
    world.ok(Kind::cancel_job(CancelJob { job_id: job.into(), ..CancelJob::default() }));
    world.cancel_and_expire(&trainer(job, 0));
}

fn delete_jobs(world: &mut World, job_sequences: &[u64]) {
    while world
        .ok(Kind::delete_ended(DeleteEnded {
            job_sequences: job_sequences.to_vec(),
            ..Default::default()
        }))
        .number
        == 0
    {}
}

fn count(world: &World, table: Table) -> usize {
    let mut rows = 0;
    let visit = &mut |_: &[u8], _: &[u8]| {
        rows += 1;
        true
    };
    world.rows.scan(table, &[], &[], visit).expect("memory");
    rows
}

#[test]
fn a_branch_continues_the_hash_chain_of_a_round_that_has_left_the_ledger() {
    let (mut world, _) = after(LEDGER_ROUNDS + 30, |_| ());
    let kept = world.job(JOB).kept_rounds;
    let gone = (1..).find(|round| !kept.contains(round)).expect("there are too many");
    assert_eq!((kept.len(), kept[0] < 10, gone < 30), (KEPT_ROUNDS_MAX, true, true));
    let nearest = kept.iter().find(|round| **round > gone).expect("the newest is kept");
    let refusal =
        world.must(branch(&format!("{JOB}@{gone}"), |_| ()), Outcome::PRECONDITION).message;
    assert!(refusal.ends_with(&nearest.to_string()), "{refusal}");
    world.must(branch(&format!("{JOB}@{nearest}"), |it| it.shards = 3), Outcome::INVALID);
    world.must(branch(&format!("{JOB}@{nearest}"), |it| it.rounds = *nearest), Outcome::INVALID);

    world.ok(branch(&format!("{JOB}@{nearest}"), |_| ()));
    cancel_job(&mut world, JOB);
    delete_jobs(&mut world, &[1]);
    let epoch = begin_training(&mut world, "branch");
    assert_eq!(world.job("branch").ledger_hash, after(*nearest, |_| ()).0.job(JOB).ledger_hash);
    world.unchecked = true;
    for round in *nearest..nearest + LEDGER_ROUNDS + 3 {
        world.whole_round("branch", round, epoch);
        assert!(world.audit("branch").ledger_hash_verified, "round {round}");
    }
    world.unchecked = false;
    world.check();

    cancel_job(&mut world, "branch");
    delete_jobs(&mut world, &[2]);
    assert_eq!(
        [Table::KeptRound, Table::ArtifactReference].map(|table| count(&world, table)),
        [0, 0]
    );
}

#[test]
fn a_branch_has_the_seed_of_its_origin_unless_it_names_another() {
    for (named, expected) in [(0, 7), (8, 8)] {
        let (mut world, _) = after(2, |it| it.seed = 7);
        world.ok(branch(&format!("{JOB}@1"), |it| it.seed = named));
        assert_eq!(world.job("branch").get_spec().get_train().seed, expected);
        world.must(branch(&format!("{JOB}@1"), |it| it.seed = named), Outcome::EXISTING);
    }
}

#[test]
fn a_job_returns_to_a_round_and_keeps_the_earlier_ones() {
    let (mut world, _) = after(9, |_| ());
    let expected = world.job(JOB).ledger_hash;
    let model = world.round(JOB, 4).model_artifact;
    let mut resume = ResumeJob { job_id: JOB.into(), ..ResumeJob::default() };
    resume.mut_changes().from_round = 4;
    world.must(Kind::resume_job(resume.clone()), Outcome::PRECONDITION);
    cancel_job(&mut world, JOB);
    world.ok(Kind::resume_job(resume));
    world.check();
    delete_jobs(&mut world, &[1]);

    let epoch = begin_training(&mut world, JOB);
    let job = world.job(JOB);
    assert_eq!((job.kept_rounds, job.model_artifact), (vec![1, 2, 3, 4], model.to_string()));
    assert!(job.lineage[0].starts_with("returned from round 9 to round 4"), "{:?}", job.lineage);
    (4..9).for_each(|round| world.whole_round(JOB, round, epoch));
    assert_eq!(world.job(JOB).ledger_hash, expected);
    assert_eq!(count(&world, Table::CurvePoint), 9);
    world.check();
}

#[test]
fn the_kept_rounds_fit_their_budget() {
    let (mut world, _) = after(1, |_| ());
    let size = |id: &str| {
        views::find_artifact(&world.rows, id).expect("memory").expect("kept").total_bytes
    };
    let round_bytes =
        size(&world.job(JOB).model_artifact) + size(&world.job(JOB).optimizer_state_artifact);
    (world, _) = after(99, |it| it.keep_bytes = 5 * round_bytes);
    let kept = world.job(JOB).kept_rounds;
    assert!((3..=5).contains(&kept.len()) && kept[0] < 90 && kept.ends_with(&[99]), "{kept:?}");
    assert_eq!(after(9, |it| it.keep_bytes = 1).0.job(JOB).kept_rounds, [9]);
}

#[test]
fn a_branch_refuses_an_optimizer_with_another_state() {
    let (mut world, _) = after(2, |_| ());
    world.ok(branch(JOB, |_| ()));
    let epoch = world.assign(&trainer("branch", 0), NODES[0]);
    let model = world.begin("branch", "model", "unused");
    let Kind::commit_model(mut commit) = model_0("branch", epoch, model, "unused") else {
        unreachable!()
    };
    commit.mut_optimizer().momentum = if sgd().momentum == 0.0 { 0.5 } else { 0.0 };
    world.must(Kind::commit_model(commit.clone()), Outcome::INVALID);
    commit.set_optimizer(Optimizer { learning_rate: 7.0, ..sgd() });
    world.ok(Kind::commit_model(commit));
    assert_eq!(
        (world.job("branch").get_optimizer().learning_rate, world.job("branch").rounds_committed),
        (7.0, 2)
    );
}

#[test]
fn no_removal_takes_the_origin_from_a_job() {
    let (mut world, _) = after(LEDGER_ROUNDS + 9, |_| ());
    let round = world.job(JOB).kept_rounds[0];
    let model = format!("{JOB}/model@{round}");
    let name = "best".to_owned();
    let remove = |artifact: &str| {
        Kind::remove_artifact(RemoveArtifact { artifact: artifact.into(), ..Default::default() })
    };
    world.ok(Kind::name_artifact(NameArtifact {
        from: model.clone(),
        name,
        ..NameArtifact::default()
    }));
    world.ok(remove("best"));
    world.ok(branch(&format!("{JOB}@{round}"), |_| ()));
    cancel_job(&mut world, JOB);
    world.must(remove(&model), Outcome::PRECONDITION);
    begin_training(&mut world, "branch");
}

#[test]
fn a_deleted_job_gives_its_group_all_bytes_back() {
    let mut world = World::with_nodes();
    let mut spec = train_spec(JOB);
    spec.mut_train().trainers = 1;
    spec.mut_train().keep_bytes = 0;
    world.ok_as(ANNA, submit_job(spec));
    let epoch = begin_training(&mut world, JOB);
    (0..2).for_each(|round| world.whole_round(JOB, round, epoch));
    cancel_job(&mut world, JOB);
    delete_jobs(&mut world, &[1]);
    assert_eq!(world.usage("a").record_bytes, 0);
}
