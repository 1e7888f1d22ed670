//! Out-of-line values of keys.

use crate::common::*;
use raftgrid_proto::limits::{KV_INLINE_BYTES_MAX, KV_VALUE_BYTES_MAX};
use raftgrid_proto::v1::{Command_oneof_kind as Kind, *};
use raftgrid_state_machine::{KvWrite, views};

const SIZE: u64 = 300_000;

fn begun(world: &mut World, text: &str) -> u64 {
    let Kind::begin_artifact(mut begin) = begin("", "value", "", text) else { unreachable!() };
    begin.total_bytes = SIZE;
    world.ok(Kind::begin_artifact(begin)).number
}

fn put_command(key: &str, artifact_id: u64, text: &str) -> KvWrite {
    let stored = KvStoredValue {
        artifact_id,
        receipts: receipts(text),
        digest: sha(text),
        ..KvStoredValue::default()
    };
    KvWrite { stored: Some(stored), ..KvWrite::put(key, "") }
}

fn put(key: &str, artifact_id: u64, text: &str) -> Kind {
    put_command(key, artifact_id, text).into_kind()
}

fn swap(key: &str, artifact_id: u64, text: &str, expected: u64) -> Kind {
    KvWrite { expected: Some(expected), ..put_command(key, artifact_id, text) }.into_kind()
}

fn small(key: &str) -> Kind {
    KvWrite::put(key, b"small".to_vec()).into_kind()
}

fn delete(key: &str) -> Kind {
    KvWrite::delete(key).into_kind()
}

/// Deletes the history of all keys.
fn compact(world: &mut World) {
    let revision = views::kv_state(&world.rows).expect("memory").revision;
    world.ok(Kind::kv_compact(KvCompact { revision, ..KvCompact::default() }));
    world.ok(Kind::kv_sweep(KvSweep::new()));
}

fn row(world: &World, key: &str) -> KvRow {
    views::kv(&world.rows, key).expect("memory").expect("the key exists")
}

fn state(world: &World, id: u64) -> ArtifactState {
    views::artifact_row(&world.rows, id).expect("memory").expect("the row exists").state
}

const BEGUN: ArtifactState = ArtifactState::ARTIFACT_BEGUN;
const COMMITTED: ArtifactState = ArtifactState::ARTIFACT_COMMITTED;
const DELETING: ArtifactState = ArtifactState::ARTIFACT_DELETING;

#[test]
fn setting_a_key_commits_its_value_and_the_last_one_is_deleted_with_the_history() {
    let mut world = World::with_nodes();
    type End = fn(&mut World);
    let ends: [End; 4] = [
        |world| {
            world.ok(small("k"));
        },
        |world| {
            world.ok(delete("k"));
        },
        |world| {
            let other = begun(world, "other");
            world.ok(put("k", other, "other"));
            assert_eq!(state(world, other), COMMITTED);
        },
        |world| {
            let other = begun(world, "swapped");
            let expected = row(world, "k").revision;
            world.ok(swap("k", other, "swapped", expected));
            assert_eq!(state(world, other), COMMITTED);
        },
    ];
    for end in ends {
        let id = begun(&mut world, "v");
        world.ok(put("k", id, "v"));
        let kept = row(&world, "k");
        assert_eq!((kept.artifact_id, kept.value_bytes, kept.value.len()), (id, SIZE, 0));
        assert_eq!(state(&world, id), COMMITTED);
        let listed = views::list_kv(&world.rows, None, "", &[], 0, true).expect("memory");
        assert_eq!((listed.keys[0].bytes, &*listed.out_of_line), (SIZE, &[id][..]));
        end(&mut world);
        assert_eq!(state(&world, id), COMMITTED, "the old version can still be read");
        compact(&mut world);
        assert_eq!(state(&world, id), DELETING);
    }
}

#[test]
fn a_refused_compare_and_set_leaves_the_value_uncommitted() {
    let mut world = World::with_nodes();
    let first = begun(&mut world, "first");
    world.ok(put("k", first, "first"));
    let late = begun(&mut world, "late");
    assert!(!KvWrite::took_effect(&world.ok(swap("k", late, "late", 0))));
    assert_eq!((row(&world, "k").artifact_id, state(&world, late)), (first, BEGUN));
    world.ok(delete_artifact(late, false));
    world.must(delete_artifact(first, false), Outcome::PRECONDITION);
    let id = RemoveArtifact { artifact: first.to_string(), all: true, ..RemoveArtifact::default() };
    let reply = world.must(Kind::remove_artifact(id), Outcome::PRECONDITION);
    assert!(reply.message.contains("the value of key k"), "{}", reply.message);
}

#[test]
fn a_retry_gets_the_revision_of_the_first_try() {
    let mut world = World::with_nodes();
    let id = uuid(world.now_ms, 1);
    let one = begun(&mut world, "v");
    let two = begun(&mut world, "v");
    let first = world.run_as("ann", &id, put("k", one, "v"));
    let second = world.run_as("ann", &id, put("k", two, "v"));
    assert_eq!(
        (first.outcome, second.outcome, first.number),
        (Outcome::OK, Outcome::EXISTING, second.number)
    );
    assert_eq!((row(&world, "k").artifact_id, state(&world, two)), (one, BEGUN));
    let other = begun(&mut world, "other");
    assert_eq!(world.run_as("ann", &id, put("k", other, "other")).outcome, Outcome::ALREADY_EXISTS);
}

#[test]
fn a_value_is_deleted_with_the_job_of_its_key() {
    let mut world = World::with_nodes();
    world.ok(submit_job(train_spec("digits")));
    let id = begun(&mut world, "v");
    let mut put = put_command("k", id, "v");
    put.writer.get_or_insert_default().job_id = "digits".into();
    world.ok(put.into_kind());
    world.ok(Kind::cancel_job(CancelJob { job_id: "digits".into(), ..CancelJob::default() }));
    compact(&mut world);
    assert_eq!((views::kv(&world.rows, "k").expect("memory"), state(&world, id)), (None, DELETING));
}

#[test]
fn a_value_with_a_name_outlives_its_key() {
    let mut world = World::with_nodes();
    let id = begun(&mut world, "v");
    world.ok(put("k", id, "v"));
    let name =
        NameArtifact { from: id.to_string(), name: "kept".into(), ..NameArtifact::default() };
    world.ok(Kind::name_artifact(name));
    world.ok(delete("k"));
    compact(&mut world);
    assert_eq!(state(&world, id), COMMITTED);
    let gone = RemoveArtifact { artifact: "kept".into(), ..RemoveArtifact::default() };
    world.ok(Kind::remove_artifact(gone));
    assert_eq!(state(&world, id), DELETING);
}

#[test]
fn invalid_values_are_refused() {
    let mut world = World::with_nodes();
    world.ok(small("k"));
    let id = begun(&mut world, "v");
    let file = world.begin("", "file", "v");
    let committed = begun(&mut world, "w");
    world.ok(put("other", committed, "w"));
    let Kind::begin_artifact(mut large) = begin("", "value", "", "v") else { unreachable!() };
    large.total_bytes = KV_VALUE_BYTES_MAX as u64 + 1;
    let large = world.ok(Kind::begin_artifact(large)).number;
    let twice = KvWrite { value: Some(b"x".to_vec()), ..put_command("k", id, "v") };
    let mut short = put_command("k", id, "v");
    short.stored.get_or_insert_default().receipts.truncate(1);
    let cases = [
        (twice.into_kind(), Outcome::INVALID),
        (short.into_kind(), Outcome::PRECONDITION),
        (put("k", id, "wrong"), Outcome::MISMATCH),
        (put("k", file, "v"), Outcome::PRECONDITION),
        (put("k", committed, "w"), Outcome::PRECONDITION),
        (put("k", large, "v"), Outcome::INVALID),
        (put("k", 1 << 40, "v"), Outcome::NOT_FOUND),
    ];
    for (kind, outcome) in cases {
        let before = row(&world, "k");
        world.must(kind, outcome);
        assert_eq!((row(&world, "k"), state(&world, id)), (before, BEGUN));
    }
}

#[test]
fn an_inline_value_is_limited() {
    let mut world = World::new();
    let sized = |bytes| KvWrite::put("k", vec![7; bytes]).into_kind();
    world.ok(sized(KV_INLINE_BYTES_MAX));
    world.must(sized(KV_INLINE_BYTES_MAX + 1), Outcome::INVALID);
}

#[test]
fn a_page_of_values_fits_in_a_message() {
    let mut world = World::with_nodes();
    for key in ["a", "b", "c"] {
        let Kind::begin_artifact(mut begin) = begin("", "value", "", key) else { unreachable!() };
        begin.total_bytes = KV_VALUE_BYTES_MAX as u64;
        let id = world.ok(Kind::begin_artifact(begin)).number;
        world.ok(put(key, id, key));
    }
    world.ok(small("d"));
    let mut token = Vec::new();
    let mut pages = Vec::new();
    loop {
        let page = views::list_kv(&world.rows, None, "", &token, 0, true).expect("memory");
        pages.push(page.keys.iter().map(|key| key.key.clone()).collect::<Vec<_>>());
        token = page.next_page_token;
        if token.is_empty() {
            break;
        }
    }
    assert_eq!(pages, [["a"], ["b"], ["c"], ["d"]]);
    assert_eq!(views::list_kv(&world.rows, None, "", &[], 0, false).expect("memory").keys.len(), 4);
}
