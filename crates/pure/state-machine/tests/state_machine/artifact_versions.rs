//! Names of artifacts and their versions.

use crate::common::*;
use raftgrid_proto::v1::{Command_oneof_kind as Kind, *};
use raftgrid_state_machine::{Table, views};

fn versioned(name: &str, text: &str, keep: u32) -> Kind {
    let Kind::begin_artifact(mut begin) = begin("", "file", name, text) else { unreachable!() };
    begin.versioned = true;
    begin.keep = keep;
    Kind::begin_artifact(begin)
}

fn commit_as(name: &str, artifact_id: u64, text: &str) -> Kind {
    let Kind::commit_artifact(mut commit) = commit_artifact(artifact_id, text) else {
        unreachable!()
    };
    commit.name = name.into();
    commit.digest = sha(text);
    Kind::commit_artifact(commit)
}

/// Stores the text under the name. Returns the artifact id and the version.
fn push(world: &mut World, name: &str, text: &str, keep: u32) -> (u64, u64) {
    let id = world.ok(versioned(name, text, keep)).number;
    let reply = world.ok(commit_artifact(id, text));
    assert_eq!(reply.id, id.to_string());
    (id, reply.number)
}

fn remove(artifact: &str, all: bool) -> Kind {
    Kind::remove_artifact(RemoveArtifact {
        artifact: artifact.into(),
        all,
        ..RemoveArtifact::default()
    })
}

fn name_it(from: &str, name: &str, keep: u32) -> Kind {
    Kind::name_artifact(NameArtifact {
        from: from.into(),
        name: name.into(),
        keep,
        ..NameArtifact::default()
    })
}

fn found(world: &World, artifact: &str) -> Option<u64> {
    views::find_artifact(&world.rows, artifact).expect("memory").map(|row| row.artifact_id)
}

fn versions(world: &World, name: &str) -> Vec<u64> {
    let all = views::artifact_versions(&world.rows, name).expect("memory");
    all.iter().map(|info| info.versions[0].version).collect()
}

fn state(world: &World, id: u64) -> ArtifactState {
    views::artifact_row(&world.rows, id).expect("memory").expect("the row exists").state
}

#[test]
fn only_different_bytes_make_a_new_version() {
    let mut world = World::with_nodes();
    let (first, one) = push(&mut world, "net", "a", 0);
    let (second, two) = push(&mut world, "net", "b", 0);
    assert_eq!((one, two), (1, 2));
    assert_eq!(
        world.must(versioned("net", "b", 0), Outcome::EXISTING).number,
        second,
        "as the newest"
    );
    let (third, three) = push(&mut world, "net", "a", 0);
    assert_eq!(three, 3, "equal to an older one only");
    for (artifact, id) in [
        ("net", third),
        ("net@latest", third),
        ("net@1", first),
        ("net@2", second),
        ("net@3", third),
    ] {
        assert_eq!(found(&world, artifact), Some(id), "{artifact}");
    }
    for absent in ["net@0", "net@4", "net@", "net@newest", "ne"] {
        assert_eq!(found(&world, absent), None, "{absent}");
    }
    assert_eq!(world.must(begin("", "file", "net", "a"), Outcome::EXISTING).number, third);
    world.must(begin("", "file", "net", "c"), Outcome::ALREADY_EXISTS);
}

#[test]
fn version_numbers_are_never_reused() {
    let mut world = World::with_nodes();
    push(&mut world, "net", "a", 0);
    let (second, _) = push(&mut world, "net", "b", 0);
    world.ok(remove("net@2", false));
    assert_eq!(state(&world, second), ArtifactState::ARTIFACT_DELETING);
    world.ok(delete_artifact(second, true));
    assert_eq!((versions(&world, "net"), found(&world, "net@2")), (vec![1], None));
    assert_eq!(push(&mut world, "net", "b", 0).1, 3);
    world.must(remove("net", false), Outcome::PRECONDITION);
    let reply = world.ok(remove("net", true));
    assert_eq!(reply.number, 2, "versions 1 and 3");
    world.must(remove("net", true), Outcome::NOT_FOUND);
    assert_eq!(found(&world, "net"), None);
    assert_eq!(push(&mut world, "net", "c", 0).1, 4);
}

#[test]
fn a_retry_gets_the_first_reply() {
    let mut world = World::with_nodes();
    let id = uuid(world.now_ms, 1);
    let begun = world.ok(versioned("net", "a", 0)).number;
    let first = world.run_as("ann", &id, commit_as("net", begun, "a"));
    assert_eq!((first.outcome, first.number), (Outcome::OK, 1));
    push(&mut world, "net", "b", 0);
    // The reply was lost. The retry has other bytes than the newest version.
    let again = world.ok(versioned("net", "a", 0)).number;
    let second = world.run_as("ann", &id, commit_as("net", again, "a"));
    assert_eq!((second.outcome, &second.id, second.number), (Outcome::EXISTING, &first.id, 1));
    assert_eq!(versions(&world, "net"), [1, 2]);
    let other = world.run_as("ann", &id, commit_as("net", again, "x"));
    assert_eq!(other.outcome, Outcome::ALREADY_EXISTS, "{}", other.message);
    let gone = uuid(world.now_ms, 2);
    let first = world.run_as("ann", &gone, remove("net@1", false));
    let second = world.run_as("ann", &gone, remove("net@1", false));
    assert_eq!((first.outcome, second.outcome), (Outcome::OK, Outcome::EXISTING));
    assert_eq!(
        (first.id, first.number),
        (second.id, second.number),
        "a deletion says the same again"
    );
}

#[test]
fn two_uploads_of_the_same_bytes_share_a_version() {
    let mut world = World::with_nodes();
    let one = world.ok(versioned("net", "a", 0)).number;
    let two = world.ok(versioned("net", "a", 0)).number;
    world.ok(commit_artifact(two, "a"));
    let reply = world.must(commit_artifact(one, "a"), Outcome::EXISTING);
    assert_eq!((reply.id, reply.number), (two.to_string(), 1));
    assert_eq!(state(&world, one), ArtifactState::ARTIFACT_DELETING);
    assert_eq!(versions(&world, "net"), [1]);
}

#[test]
fn a_new_version_deletes_the_versions_beyond_keep() {
    let mut world = World::with_nodes();
    let ids: Vec<u64> =
        ["a", "b", "c"].iter().map(|text| push(&mut world, "net", text, 0).0).collect();
    push(&mut world, "net", "d", 2);
    assert_eq!(versions(&world, "net"), [3, 4]);
    for (id, gone) in ids.into_iter().zip([true, true, false]) {
        assert_eq!(state(&world, id) == ArtifactState::ARTIFACT_DELETING, gone);
    }
    push(&mut world, "net", "e", u32::MAX);
    assert_eq!(versions(&world, "net"), [3, 4, 5]);
}

#[test]
fn artifacts_that_a_running_job_needs_are_not_deleted() {
    let mut world = World::with_nodes();
    let (bundle, _) = push(&mut world, "code", "a", 0);
    let mut spec = train_spec("digits");
    spec.mut_task().bundle_artifact = bundle.to_string();
    spec.bundle_digest = sha("a");
    world.ok(submit_job(spec));
    push(&mut world, "code", "b", 1);
    assert_eq!(versions(&world, "code"), [1, 2], "one more than is kept");
    for artifact in ["code@1".to_owned(), bundle.to_string()] {
        let reply = world.must(remove(&artifact, true), Outcome::PRECONDITION);
        assert!(reply.message.contains("job digits"), "{}", reply.message);
    }
    world.ok(Kind::cancel_job(CancelJob { job_id: "digits".into(), ..CancelJob::default() }));
    world.ok(remove("code@1", false));
    assert_eq!(state(&world, bundle), ArtifactState::ARTIFACT_DELETING);
}

#[test]
fn a_named_model_outlives_its_ledger() {
    let mut world = World::with_nodes();
    let epochs = world.training("digits", |train| {
        train.rounds = 200;
        train.retain_rounds = 2;
    });
    let model: u64 = world.job("digits").model_artifact.parse().expect("an id");
    let reply = world.ok(name_it("digits/model@latest", "best", 0));
    assert_eq!((reply.id.as_str(), reply.number), (&*model.to_string(), 1));
    assert_eq!(
        world.must(name_it("digits/model@0", "best", 0), Outcome::EXISTING).number,
        1,
        "equal bytes"
    );
    world.ok(name_it("best@1", "good", 0));
    world.ok(remove("good", false));
    assert_eq!(state(&world, model), ArtifactState::ARTIFACT_COMMITTED, "the job has it");
    for round in 0..102 {
        world.unchecked = round % 20 != 19;
        world.whole_round("digits", round, epochs[0]);
    }
    world.unchecked = false;
    assert_eq!(found(&world, "digits/model@0"), None, "beyond the rounds that the ledger keeps");
    let why = world.must(name_it("digits/model@0", "late", 0), Outcome::NOT_FOUND).message;
    assert!(
        why.contains("keeps only some older ones")
            && why.contains("artifact tag digits/model@latest"),
        "{why}"
    );
    let why = world.must(name_it("digits/model@150", "early", 0), Outcome::NOT_FOUND).message;
    assert_eq!(why, "artifact digits/model@150 does not exist");
    assert_eq!(found(&world, "best"), Some(model), "its name holds it");
    world.ok(remove("best", false));
    assert_eq!(state(&world, model), ArtifactState::ARTIFACT_DELETING, "the last that held it");
}

#[test]
fn an_artifact_is_deleted_with_its_last_name_or_by_its_id() {
    let mut world = World::with_nodes();
    let (id, _) = push(&mut world, "net", "a", 0);
    world.ok(name_it("net@1", "other", 0));
    world.ok(remove("net", false));
    assert_eq!((found(&world, "net"), found(&world, "other")), (None, Some(id)));
    world.ok(name_it("other", "net", 0));
    assert_eq!(found(&world, "net@2"), Some(id));
    let reply = world.must(remove(&id.to_string(), false), Outcome::PRECONDITION);
    assert!(reply.message.contains("other@1, net@2"), "{}", reply.message);
    world.ok(remove(&id.to_string(), true));
    assert_eq!(
        (found(&world, "net"), found(&world, "other"), state(&world, id)),
        (None, None, ArtifactState::ARTIFACT_DELETING)
    );
    // An artifact that was stored without a name stays without names.
    let bare = world.begin("", "file", "bare");
    world.ok(commit_artifact(bare, "bare"));
    world.ok(name_it(&bare.to_string(), "called", 0));
    world.ok(remove("called@latest", false));
    assert_eq!(state(&world, bare), ArtifactState::ARTIFACT_COMMITTED);
}

#[test]
fn the_same_bytes_can_be_two_versions_of_a_name() {
    let mut world = World::with_nodes();
    let (a, _) = push(&mut world, "net", "a", 0);
    let (b, _) = push(&mut world, "net", "b", 0);
    assert_eq!(world.ok(name_it("net@1", "net", 2)).number, 3);
    assert_eq!(versions(&world, "net"), [2, 3]);
    assert_eq!(
        (state(&world, a), state(&world, b)),
        (ArtifactState::ARTIFACT_COMMITTED, ArtifactState::ARTIFACT_COMMITTED)
    );
    world.ok(remove("net@3", false));
    assert_eq!(
        (found(&world, "net"), state(&world, a)),
        (Some(b), ArtifactState::ARTIFACT_DELETING)
    );
}

#[test]
fn an_unversioned_name_leaves_no_row() {
    let mut world = World::with_nodes();
    let rows =
        |world: &World| world.rows.iter().filter(|(table, _, _)| *table == Table::Name).count();
    let id = world.ok(begin("", "checkpoint", "task/1", "a")).number;
    world.ok(commit_artifact(id, "a"));
    assert_eq!(rows(&world), 1);
    world.ok(remove(&id.to_string(), false));
    assert_eq!((rows(&world), found(&world, "task/1")), (0, None));
    let id = push(&mut world, "net", "a", 0).0;
    world.ok(remove(&id.to_string(), false));
    assert_eq!(
        (rows(&world), push(&mut world, "net", "a", 0).1),
        (1, 2),
        "the name has version numbers"
    );
}

#[test]
fn invalid_names_are_refused() {
    let mut world = World::with_nodes();
    push(&mut world, "net", "a", 0);
    let long = "n".repeat(200);
    let cases = [
        (name_it("net", "../x", 0), Outcome::INVALID, "name:"),
        (name_it("net", "7", 0), Outcome::INVALID, "name:"),
        (name_it("net", "a@1", 0), Outcome::INVALID, "name:"),
        (name_it(&long, "b", 0), Outcome::INVALID, "from:"),
        (name_it("absent@1", "b", 0), Outcome::NOT_FOUND, "artifact absent@1"),
        (remove(&long, false), Outcome::INVALID, "artifact:"),
        (remove("net@9", true), Outcome::NOT_FOUND, "artifact net@9"),
        (remove("../x", true), Outcome::NOT_FOUND, "artifact ../x"),
        (remove("99", true), Outcome::NOT_FOUND, "artifact 99"),
    ];
    for (kind, outcome, start) in cases {
        let before = world.rows.clone();
        let reply = world.must(kind, outcome);
        assert!(reply.message.starts_with(start), "{}", reply.message);
        let artifacts =
            |rows| views::list_artifacts(rows, None, &[], 0, Default::default()).expect("no token");
        assert_eq!(artifacts(&world.rows), artifacts(&before));
    }
}

#[test]
fn versions_and_names_are_limited() {
    use raftgrid_state_machine::limits::{ARTIFACT_NAMES_MAX, NAME_VERSIONS_MAX};
    let mut world = World::with_nodes();
    world.unchecked = true;
    for text in ["a", "b"] {
        push(&mut world, text, text, 0);
    }
    for at in 0..NAME_VERSIONS_MAX {
        world.ok(name_it(["a", "b"][at % 2], "net", 0));
        if at + 1 == ARTIFACT_NAMES_MAX {
            break;
        }
    }
    let mut at = 1;
    let reply = loop {
        at += 1;
        let reply = world.run(name_it("a", &format!("n{at}"), 0));
        if reply.outcome != Outcome::OK {
            break reply;
        }
        assert!(at <= ARTIFACT_NAMES_MAX);
    };
    assert_eq!(reply.outcome, Outcome::EXHAUSTED, "{}", reply.message);
    for at in versions(&world, "net").len()..NAME_VERSIONS_MAX {
        push(&mut world, "net", &format!("text {at}"), 0);
    }
    let more = world.ok(versioned("net", "more", 0)).number;
    world.must(commit_artifact(more, "more"), Outcome::EXHAUSTED);
    world.unchecked = false;
    assert_eq!(push(&mut world, "net", "less", 3).1, NAME_VERSIONS_MAX as u64 + 1);
    assert_eq!(versions(&world, "net").len(), 3);
}
