//! What remains of old rounds: rows of the ledger, gradients and the states of shards.

use crate::common::*;
use crate::rounds::{JOB, assign_shard, t};
use raftgrid_proto::v1::{Command_oneof_kind as Kind, *};
use raftgrid_state_machine::views;

/// When the uploads of these tests expire.
const EXPIRES_MS: u64 = 9_000_000_000_000;

#[test]
fn an_audit_finds_missing_rows_and_artifacts() {
    let mut world = World::with_nodes();
    let epochs = world.training(JOB, |_| ());
    for round in 0..3 {
        world.whole_round(JOB, round, epochs[0]);
    }
    let audit = world.audit(JOB);
    assert_eq!((audit.expected, audit.accepted, audit.lost, audit.duplicated), (6, 6, 0, 0));
    assert!(audit.ledger_hash_verified);
    assert_eq!((audit.reproducible.as_str(), audit.contributions.len()), ("unverified", 6));

    world.unchecked = true;
    let (key, value) = world
        .rows
        .iter()
        .find(|(table, _, _)| *table == raftgrid_state_machine::Table::Contribution)
        .map(|(_, key, value)| (key.to_vec(), value.to_vec()))
        .expect("the ledger has rows");
    let change = |value| raftgrid_state_machine::Change {
        table: raftgrid_state_machine::Table::Contribution,
        key: key.clone(),
        value,
    };
    let mut lost = world.clone();
    lost.rows.write(&[change(None)]);
    assert_eq!((lost.audit(JOB).lost, lost.audit(JOB).ledger_hash_verified), (1, false));
    let mut forged =
        <ContributionRow as protobuf::Message>::parse_from_bytes(&value).expect("a row of ours");
    forged.mut_description().weight_bits = 2.0_f64.to_bits();
    world.rows.write(&[change(Some(encoded(&forged)))]);
    assert!(!world.audit(JOB).ledger_hash_verified, "a changed weight breaks the chain");
}

#[test]
fn the_ledger_keeps_a_hundred_rounds_and_the_audit_stays_clean() {
    let mut world = World::with_nodes();
    let epochs = world.training(JOB, |train| {
        train.rounds = 110;
        train.shards = 1;
    });
    world.unchecked = true;
    assign_shard(&mut world, 0, 0, epochs[0], false);
    assign_shard(&mut world, 0, 1, epochs[1], true);
    world.gradient(JOB, 0, 0, 0, epochs[0], "g");
    world.gradient(JOB, 0, 0, 1, epochs[1], "differs");
    let model = world.next_model(JOB, 0);
    world.ok(Kind::commit_model(model));
    for round in 1..110 {
        world.whole_round(JOB, round, epochs[0]);
        if round % 20 == 0 || (98..104).contains(&round) {
            world.check();
        }
    }
    world.check();
    assert!(views::get_round(&world.rows, JOB, 8).expect("memory").is_none(), "pruned");
    assert!(views::get_round(&world.rows, JOB, 10).expect("memory").is_some(), "kept");
    let audit = world.audit(JOB);
    assert_eq!((audit.expected, audit.accepted, audit.lost, audit.duplicated), (110, 110, 0, 0));
    assert_eq!((audit.ledger_hash_verified, audit.verified_from_round), (true, 10));
    assert_eq!(audit.reproducible, "no");
    assert!(
        audit.reproducible_reason.contains("round 0 shard 0"),
        "the first mismatch is named for ever"
    );
    assert_eq!(world.gradient(JOB, 2, 0, 1, epochs[1], "late").outcome, Outcome::STALE);
}

#[test]
fn old_gradients_are_deleted() {
    let mut world = World::with_nodes();
    let epochs = world.training(JOB, |train| {
        train.rounds = 5;
        train.retain_rounds = 2;
        train.keep_bytes = 0;
    });
    let first = world.round(JOB, 0).model_artifact;
    let mut gradients = Vec::new();
    for round in 0..5 {
        world.whole_round(JOB, round, epochs[0]);
        let row = &views::contributions(&world.rows, JOB, round).expect("memory")[0];
        gradients.push(row.artifact_id);
    }
    let state =
        |id| views::artifact_row(&world.rows, id).expect("memory").expect("the row exists").state;
    let states: Vec<ArtifactState> = gradients.iter().map(|id| state(*id)).collect();
    use ArtifactState::{ARTIFACT_COMMITTED as Kept, ARTIFACT_DELETING as Going};
    assert_eq!(states, [Going, Going, Going, Kept, Kept]);
    assert_eq!(state(first), Kept, "models stay as long as their rounds");
    assert_eq!(world.audit(JOB).lost, 0, "what was let go on purpose is not lost");
}

#[test]
fn the_state_of_a_shard_is_deleted_with_its_round() {
    let mut world = World::with_nodes();
    let epochs = world.training("carry", |train| {
        train.shards = 1;
        train.trainers = 1;
        train.rounds = 8;
        train.retain_rounds = 2;
    });
    let kept = |world: &mut World, kind: &str, text: &str| {
        let Kind::begin_artifact(mut begun) = begin("", kind, "", text) else { unreachable!() };
        begun.expires_ms = EXPIRES_MS;
        let state = world.ok(Kind::begin_artifact(begun)).number;
        world.ok(commit_artifact(state, text));
        state
    };
    let wrong = kept(&mut world, "bundle", "code");
    let orphan = kept(&mut world, "shard-state", "its trainer died");
    let mut states = Vec::new();
    for round in 0..6 {
        let state = kept(&mut world, "shard-state", &format!("state {round}"));
        let text = format!("g{round}");
        let artifact = world.begin("carry", "gradient", &text);
        let by = |state: &str| {
            let kind =
                gradient("carry", round, 0, &trainer("carry", 0), epochs[0], artifact, &text);
            let Kind::commit_gradient(mut commit) = kind else { unreachable!() };
            commit.mut_description().shard_state_artifact = state.to_owned();
            Kind::commit_gradient(commit)
        };
        world.must(by("77"), Outcome::INVALID);
        assert!(
            world.must(by(&wrong.to_string()), Outcome::INVALID).message.contains("is a bundle")
        );
        world.ok(by(&state.to_string()));
        let row = views::artifact_row(&world.rows, state).expect("memory").expect("the row exists");
        assert_eq!((&*row.job_id, row.expires_ms), ("carry", 0), "the job's own from here on");
        assert!(
            world
                .must(delete_artifact(state, false), Outcome::PRECONDITION)
                .message
                .contains("job carry")
        );
        let model = world.next_model("carry", round);
        world.ok(Kind::commit_model(model));
        states.push(state);
    }
    let state_of = |world: &World, id: u64| {
        let row = views::find_artifact(&world.rows, &id.to_string()).expect("memory does not fail");
        row.map(|row| row.state)
    };
    assert_eq!(state_of(&world, states[0]), None, "it is being deleted");
    assert_eq!(state_of(&world, states[5]), Some(ArtifactState::ARTIFACT_COMMITTED));
    assert_eq!(state_of(&world, wrong), Some(ArtifactState::ARTIFACT_COMMITTED));
    world.ok(delete_artifact(orphan, false));
}

#[test]
fn a_step_gets_the_last_state_of_its_shard() {
    let mut world = World::with_nodes();
    let epochs = world.training(JOB, |train| {
        train.shards = 2;
        train.rounds = 2;
    });
    let job = views::job_row(&world.rows, JOB).expect("memory").expect("submitted");
    let state_of = |world: &World, round, shard| {
        views::previous_contribution(&world.rows, &job, round, shard)
            .expect("memory")
            .take_description()
            .shard_state_artifact
    };
    let [first, second] = ["first", "second"].map(|text| {
        let state = world.begin(JOB, "shard-state", text);
        world.ok(commit_artifact(state, text));
        state.to_string()
    });
    assign_shard(&mut world, 0, 0, epochs[0], false);
    assign_shard(&mut world, 0, 1, epochs[1], true);
    let with_state = |world: &mut World, worker: u32, text: &str, state: &str| {
        let artifact = world.begin(JOB, "gradient", text);
        let epoch = epochs[worker as usize];
        let Kind::commit_gradient(mut commit) =
            gradient(JOB, 0, 0, &t(worker), epoch, artifact, text)
        else {
            unreachable!()
        };
        commit.mut_description().shard_state_artifact = state.to_owned();
        world.run(Kind::commit_gradient(commit)).outcome
    };
    world.ok(reject(JOB, 0, 0, 0, epochs[0], "nan"));
    assert_eq!(state_of(&world, 1, 0), "", "a refused result has no state");
    assert_eq!(with_state(&mut world, 0, "g", &first), Outcome::OK);
    assert_eq!(with_state(&mut world, 1, "other", &second), Outcome::MISMATCH);
    assert_eq!(world.gradient(JOB, 0, 1, 0, epochs[0], "h").outcome, Outcome::OK);
    assert_eq!(state_of(&world, 1, 0), first, "that of the contribution that counts");
    assert_eq!(state_of(&world, 1, 1), "", "this shard named none");
    assert_eq!(state_of(&world, 0, 0), "", "no round came before");
    assert_eq!(state_of(&world, 2, 0), first, "round 1 has none yet");
}

#[test]
fn a_shard_that_missed_rounds_gets_its_last_state() {
    let mut world = World::with_nodes();
    let epoch = world.training(JOB, |train| {
        train.shards = 3;
        train.rounds = 12;
        train.quorum = 1;
        train.retain_rounds = 2;
    })[0];
    let kept = world.begin(JOB, "shard-state", "state");
    world.ok(commit_artifact(kept, "state"));
    let artifact = world.begin(JOB, "gradient", "g");
    let Kind::commit_gradient(mut commit) = gradient(JOB, 0, 0, &t(0), epoch, artifact, "g") else {
        unreachable!()
    };
    commit.mut_description().shard_state_artifact = kept.to_string();
    world.ok(Kind::commit_gradient(commit));
    for round in 0..6 {
        if round > 0 {
            assert_eq!(
                world.gradient(JOB, round, 1, 0, epoch, &format!("g{round}")).outcome,
                Outcome::OK
            );
        }
        let model = world.next_model(JOB, round);
        world.ok(Kind::commit_model(model));
    }
    let job = views::job_row(&world.rows, JOB).expect("memory").expect("submitted");
    let state = |before| {
        views::previous_contribution(&world.rows, &job, before, 0)
            .expect("memory")
            .take_description()
            .shard_state_artifact
    };
    assert_eq!((state(6), state(0)), (kept.to_string(), String::new()));
    let row = views::artifact_row(&world.rows, kept).expect("memory").expect("the row exists");
    assert_eq!(row.state, ArtifactState::ARTIFACT_COMMITTED, "its bytes are kept");
}
