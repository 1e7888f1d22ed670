//! Models and states that have a lineage instead of files. After each command, `World` checks that
//! the inputs of all lineages exist.

use crate::common::*;
use raftgrid_proto::v1::{Command_oneof_kind as Kind, *};
use raftgrid_state_machine::views;

const JOB: &str = "digits";

fn part(artifact_id: u64, receipts: &[Receipt]) -> CommitArtifact {
    CommitArtifact { artifact_id, receipts: receipts.into(), ..CommitArtifact::default() }
}

/// Seals a round, and returns the command that commits its update.
fn sealed(world: &mut World, round: u64, epoch: u64) -> CommitModel {
    for shard in 0..2 {
        assert_eq!(
            world.gradient(JOB, round, shard, 0, epoch, &format!("g{round}.{shard}")).outcome,
            Outcome::OK
        );
    }
    let update = format!("u{}", round + 1);
    CommitModel {
        job_id: JOB.into(),
        version: round + 1,
        update_parts: ["head", &update]
            .map(|text| part(world.begin(JOB, "update", text), &receipts(text)))
            .to_vec()
            .into(),
        update_digest: sha(&update),
        model_artifact: world.begin_derived(JOB, "model", 2),
        optimizer_state_artifact: world.begin_derived(JOB, "state", 2),
        inputs_hash: world.inputs_hash(JOB, round),
        ..CommitModel::default()
    }
}

/// Commits rounds of a job that keeps only two. Returns the trainers' epochs and the commits.
fn train(world: &mut World, rounds: u64) -> (Vec<u64>, Vec<CommitModel>) {
    let epochs = world.training(JOB, |train| {
        train.rounds = 100;
        train.retain_rounds = 2;
    });
    world.leaves_models_derived = true;
    let commit = |round| {
        let commit = sealed(world, round, epochs[0]);
        world.ok(Kind::commit_model(commit.clone()));
        world.ok(Kind::confirm_model(confirmation_of(&commit)));
        commit
    };
    let commits = (0..rounds).map(commit).collect();
    (epochs, commits)
}

fn is_kept(world: &World, artifact_id: u64) -> bool {
    views::find_artifact(&world.rows, &artifact_id.to_string()).expect("memory").is_some()
}

fn has_update(world: &World, commit: &CommitModel) -> bool {
    let [first, second] = [0, 1].map(|at| is_kept(world, commit.update_parts[at].artifact_id));
    assert_eq!(first, second, "the parts stay together");
    first
}

#[test]
fn old_updates_stay_until_a_checkpoint_replaces_them() {
    let mut world = World::with_nodes();
    let (_, commits) = train(&mut world, 6);
    assert!(commits.iter().all(|commit| has_update(&world, commit)));
    // Small models are kept for long, and each needs its own update.
    for (version, commit) in (1..).zip(&commits[..3]) {
        world.ok(store(commit.optimizer_state_artifact, &format!("s{version}")));
        assert!(has_update(&world, commit), "the model needs it");
        world.ok(store(commit.model_artifact, &model_text(JOB, version)));
        assert!(!has_update(&world, commit));
    }
    let states: Vec<bool> =
        commits.iter().map(|commit| is_kept(&world, commit.optimizer_state_artifact)).collect();
    assert_eq!(states, [false, false, true, true, true, true]);
}

#[test]
fn a_named_model_keeps_its_chain_after_its_job_and_frees_it_with_its_name() {
    let mut world = World::with_nodes();
    let (epochs, commits) = train(&mut world, 4);
    let from = format!("{JOB}/model@2");
    world.ok(Kind::name_artifact(NameArtifact {
        from,
        name: "best".into(),
        ..NameArtifact::default()
    }));
    world.ok(Kind::cancel_job(CancelJob { job_id: JOB.into(), ..CancelJob::default() }));
    for (at, epoch) in (0..).zip(epochs) {
        world.run(report(&trainer(JOB, at), epoch, TaskStatus::FAILED, |_| ()));
    }
    let refused = world.must(
        delete_artifact(commits[0].update_parts[1].artifact_id, false),
        Outcome::PRECONDITION,
    );
    assert!(refused.message.contains("is computed from"), "{}", refused.message);
    world.ok(Kind::remove_job(RemoveJob { job_id: JOB.into(), ..RemoveJob::default() }));
    let updates =
        |world: &World| commits.iter().map(|it| has_update(world, it)).collect::<Vec<_>>();
    assert_eq!(updates(&world), [true, true, false, false]);
    world.ok(Kind::remove_artifact(RemoveArtifact {
        artifact: "best".into(),
        ..RemoveArtifact::default()
    }));
    views::artifact_rows(&world.rows, |row| {
        assert_eq!(row.state, ArtifactState::ARTIFACT_DELETING, "{row:?}");
        true
    })
    .expect("memory");
}

#[test]
fn a_derived_model_is_committed_only_with_a_durable_update() {
    let mut world = World::with_nodes();
    let (epochs, _) = train(&mut world, 0);
    let commit = sealed(&mut world, 0, epochs[0]);
    let other = world.begin(JOB, "gradient", "u1");
    let first = &commit.update_parts[0];
    let second = &commit.update_parts[1];
    let with = |parts: &[CommitArtifact]| {
        Kind::commit_model(CommitModel { update_parts: parts.into(), ..commit.clone() })
    };
    for wrong in [
        with(&[first.clone(), first.clone()]),
        with(&[first.clone(), part(other, &second.receipts)]),
        with(&[first.clone(), part(second.artifact_id, &second.get_receipts()[..1])]),
        commit_artifact(commit.model_artifact, "m1"),
    ] {
        world.must(wrong, Outcome::PRECONDITION);
    }
    world.must(with(&[]), Outcome::INVALID);
    world.ok(Kind::commit_model(commit.clone()));
    let Kind::recode_artifact(mut nowhere) = store(commit.model_artifact, "m1") else {
        unreachable!("it recodes an artifact")
    };
    nowhere.receipts.clear();
    world.must(Kind::recode_artifact(nowhere), Outcome::PRECONDITION);
}
