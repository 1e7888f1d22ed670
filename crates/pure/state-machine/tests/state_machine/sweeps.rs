//! A sweep deletes only what it may, and one bad row doesn't stop it.

use crate::common::*;
use raftgrid_proto::v1::{Command_oneof_kind as Kind, *};
use raftgrid_state_machine::limits::LEDGER_ROUNDS;
use raftgrid_state_machine::{Change, KvWrite, Table, keys, views};

fn from_model(name: &str, initial_model: &str) -> Kind {
    let mut spec = train_spec(name);
    spec.mut_train().initial_model = initial_model.into();
    spec.mut_train().set_optimizer(sgd());
    submit_job(spec)
}

fn cancel_job(job_id: &str) -> Kind {
    Kind::cancel_job(CancelJob { job_id: job_id.into(), ..CancelJob::default() })
}

fn exists(world: &World, artifact: &str) -> bool {
    views::find_artifact(&world.rows, artifact).expect("memory").is_some()
}

/// Deletes the row of an artifact, as only a bug would.
fn lose(world: &mut World, artifact_id: u64) {
    world.unchecked = true;
    world.rows.write(&[Change {
        table: Table::Artifact,
        key: keys::number(artifact_id),
        value: None,
    }]);
}

#[test]
fn an_id_and_a_version_have_one_spelling() {
    let mut world = World::new();
    let id = world.store_as("", "file", "f", "x");
    assert!(exists(&world, &id.to_string()) && exists(&world, "f@1"));
    for sign in ["0", "+"] {
        let padded = format!("{sign}{id}");
        assert!(!exists(&world, &padded) && !exists(&world, &format!("f@{sign}1")));
        world.must(from_model("j", &padded), Outcome::INVALID);
        world.must(submit("t", |spec| spec.bundle_artifact.clone_from(&padded)), Outcome::INVALID);
        let remove = RemoveArtifact { artifact: padded, ..RemoveArtifact::default() };
        world.must(Kind::remove_artifact(remove), Outcome::NOT_FOUND);
    }
    world.ok(from_model("j", &id.to_string()));
}

#[test]
fn a_missing_value_does_not_stop_the_sweep_of_keys() {
    let mut world = World::new();
    let [lost, other] = ["lost", "other"].map(|key| {
        let artifact_id = world.begin("", "value", key);
        let stored =
            KvStoredValue { artifact_id, receipts: receipts(key), ..KvStoredValue::default() };
        world.ok(KvWrite { stored: Some(stored), ..KvWrite::put(key, "") }.into_kind());
        world.ok(delete_key(key));
        artifact_id
    });
    lose(&mut world, lost);
    let revision = views::kv_state(&world.rows).expect("memory").revision;
    world.ok(Kind::kv_compact(KvCompact { revision, ..KvCompact::default() }));
    assert_eq!(world.ok(Kind::kv_sweep(KvSweep::new())).number, revision);
    assert!(!exists(&world, &other.to_string()));
}

#[test]
fn a_missing_artifact_does_not_stop_the_deletion_of_jobs() {
    let mut world = World::new();
    let job_sequences =
        ["bad", "good"].map(|name| world.ok(submit_job(train_spec(name))).number).to_vec();
    let lost = world.begin("bad", "model", "m");
    world.ok(cancel_job("bad"));
    world.ok(cancel_job("good"));
    lose(&mut world, lost);
    assert_eq!(
        world
            .ok(Kind::delete_ended(DeleteEnded { job_sequences, ..DeleteEnded::default() }))
            .number,
        2
    );
}

#[test]
fn retention_knows_the_group_of_a_job_and_whether_it_made_a_model() {
    let mut world = World::with_nodes();
    world.ok_as(ANNA, submit_job(train_spec("never")));
    let id = world.store_as(ANNA, "file", "", "x");
    world.ok_as(ANNA, from_model("borrowed", &id.to_string()));
    let epochs = world.training("trained", |_| ());
    for job in ["never", "borrowed", "trained"] {
        world.ok(cancel_job(job));
    }
    for (at, epoch) in (0..).zip(epochs) {
        world.ok(expire(&trainer("trained", at), epoch));
    }
    let rows = world.rows.iter().filter(|(table, ..)| *table == Table::Retention);
    let found: Vec<(u8, &[u8])> = rows.map(|(_, key, _)| (key[0], &key[17..])).collect();
    let model = RetentionClass::RETENTION_TRAINING as u8;
    let job = RetentionClass::RETENTION_JOB as u8;
    assert_eq!(found, [(model, &b""[..]), (job, b"a"), (job, b"a")]);
}

#[test]
fn a_shard_keeps_its_state_however_many_rounds_it_misses() {
    let mut world = World::with_nodes();
    let epoch = world.training("j", |train| {
        train.quorum = 1;
        train.rounds = 1_000;
    })[0];
    let state = world.store_as("", "shard-state", "", "state").to_string();
    let contribute = |world: &mut World, round: u64, shard: u32, state: &str| {
        let artifact = world.begin("j", "gradient", "g");
        let Kind::commit_gradient(mut commit) =
            gradient("j", round, shard, &trainer("j", 0), epoch, artifact, "g")
        else {
            unreachable!()
        };
        commit.mut_description().shard_state_artifact = state.to_owned();
        world.ok(Kind::commit_gradient(commit));
        let model = world.next_model("j", round);
        world.ok(Kind::commit_model(model));
    };
    contribute(&mut world, 0, 1, &state);
    world.unchecked = true;
    let back = LEDGER_ROUNDS + 9;
    (1..back).for_each(|round| contribute(&mut world, round, 0, ""));
    let job = views::job_row(&world.rows, "j").expect("memory").expect("the job exists");
    assert_eq!(
        views::previous_contribution(&world.rows, &job, back, 1)
            .expect("memory")
            .take_description()
            .shard_state_artifact,
        state
    );
    assert!(exists(&world, &state));

    (back..2 * back).for_each(|round| contribute(&mut world, round, 1, ""));
    assert!(!exists(&world, &state), "a later contribution has replaced it");
    world.check();
}
