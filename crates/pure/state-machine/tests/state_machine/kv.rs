//! Replicated keys.

use crate::common::*;
use raftgrid_proto::limits::{KV_INLINE_BYTES_MAX, KV_KEY_BYTES_MAX};
use raftgrid_proto::v1::{Command_oneof_kind as Kind, *};
use raftgrid_state_machine::{KvWrite, views};

fn world() -> World {
    World::with_nodes()
}

fn put(key: &str, value: &[u8]) -> Kind {
    KvWrite::put(key, value).into_kind()
}

fn by(task_id: &str, epoch: u64, job_id: &str, write: KvWrite) -> Kind {
    let writer =
        KvWriter { task_id: task_id.into(), epoch, job_id: job_id.into(), ..KvWriter::default() };
    KvWrite { writer: Some(writer), ..write }.into_kind()
}

fn put_by(key: &str, task_id: &str, epoch: u64, job_id: &str) -> Kind {
    by(task_id, epoch, job_id, KvWrite::put(key, "v"))
}

fn cas(key: &str, expected: u64, value: &[u8]) -> Kind {
    KvWrite { expected: Some(expected), ..KvWrite::put(key, value) }.into_kind()
}

fn delete(key: &str, expected: Option<u64>) -> Kind {
    KvWrite { expected, ..KvWrite::delete(key) }.into_kind()
}

/// Runs a write that must change its key. Returns the revision.
#[track_caller]
fn written(world: &mut World, kind: Kind) -> u64 {
    let reply = world.ok(kind);
    assert!(KvWrite::took_effect(&reply));
    reply.number
}

/// Runs a write that must change no key.
#[track_caller]
fn assert_no_effect(world: &mut World, kind: Kind) -> CommandReply {
    let before = views::kv_state(&world.rows).expect("memory");
    let reply = world.ok(kind);
    assert!(!KvWrite::took_effect(&reply));
    assert_eq!(views::kv_state(&world.rows).expect("memory"), before);
    reply
}

fn value(world: &World, key: &str) -> Option<Vec<u8>> {
    views::kv(&world.rows, key).expect("memory").map(|row| row.value)
}

#[test]
fn compare_and_set_fails_after_another_write() {
    let mut world = world();
    let first = written(&mut world, cas("k", 0, b"one"));
    assert_no_effect(&mut world, cas("k", 0, b"two"));
    let row = views::kv(&world.rows, "k").expect("memory").expect("the key exists");
    assert_eq!((row.revision, row.value), (first, b"one".to_vec()));
    let second = written(&mut world, cas("k", first, b"two"));
    assert!(second > first);
    assert_no_effect(&mut world, cas("k", first, b"three"));
    world.ok(put("k", b"four"));
    assert_no_effect(&mut world, cas("k", second, b"five"));
    assert_eq!(value(&world, "k"), Some(b"four".to_vec()));
}

#[test]
fn writing_the_same_value_gives_a_new_revision() {
    let mut world = world();
    let first = world.ok(put("k", b"same")).number;
    world.ok(put("k", b"same"));
    assert_no_effect(&mut world, cas("k", first, b"new"));
}

#[test]
fn a_recreated_key_has_a_new_revision() {
    let mut world = world();
    let first = world.ok(put("k", b"one")).number;
    assert_no_effect(&mut world, delete("k", Some(first + 1)));
    written(&mut world, delete("k", Some(first)));
    assert_no_effect(&mut world, delete("k", None));
    assert_no_effect(&mut world, delete("k", Some(first)));
    assert_no_effect(&mut world, cas("k", first, b"two"));
    written(&mut world, cas("k", 0, b"two"));
    assert_no_effect(&mut world, delete("k", Some(first)));
    assert_eq!(value(&world, "k"), Some(b"two".to_vec()));
}

#[test]
fn a_retried_compare_and_set_succeeds_once() {
    let mut world = world();
    let id = uuid(world.now_ms, 1);
    let first = world.run_as("ann", &id, cas("k", 0, b"one"));
    assert_eq!(first.outcome, Outcome::OK);
    world.ok(put("k", b"two"));
    let again = world.run_as("ann", &id, cas("k", 0, b"one"));
    assert_eq!((again.outcome, again.number), (Outcome::EXISTING, first.number));
    assert!(KvWrite::took_effect(&again));
    assert_eq!(value(&world, "k"), Some(b"two".to_vec()));
}

#[test]
fn a_retry_of_a_write_without_effect_has_none_either() {
    let mut world = world();
    world.ok(put("k", b"one"));
    let id = uuid(world.now_ms, 1);
    assert!(!KvWrite::took_effect(&world.run_as("ann", &id, cas("k", 0, b"two"))));
    written(&mut world, delete("k", None));
    assert!(!KvWrite::took_effect(&world.run_as("ann", &id, cas("k", 0, b"two"))));
    assert_eq!(value(&world, "k"), None);
}

#[test]
fn a_write_for_an_attempt_needs_its_open_lease() {
    let mut world = world();
    let epoch = world.running("t", |_| ());
    world.ok(put_by("k", "t", epoch, ""));
    world.must(put_by("k", "t", epoch + 1, ""), Outcome::STALE_LEASE);
    world.must(put_by("k", "t", 0, ""), Outcome::STALE_LEASE);
    world.ok(expire("t", epoch));
    let before = value(&world, "k");
    world.must(put_by("k", "t", epoch, ""), Outcome::STALE_LEASE);
    for write in [KvWrite::delete("k"), KvWrite { expected: Some(0), ..KvWrite::put("k", "w") }] {
        world.must(by("t", epoch, "", write), Outcome::STALE_LEASE);
    }
    assert_eq!(value(&world, "k"), before);
}

#[test]
fn keys_of_a_job_are_deleted_when_it_ends() {
    for done in [true, false] {
        let mut world = world();
        world.ok(submit_job(JobSpec {
            name: "j".into(),
            field_type: "command".into(),
            task_data: b"{\"argv\":[\"true\"]}".to_vec(),
            ..JobSpec::default()
        }));
        world.ok(put("stays", b"v"));
        world.ok(put_by("rdzv/a", "", 0, "j"));
        world.ok(put_by("rdzv/b", "", 0, "j"));
        world.ok(put("rdzv/b", b"again, without a writer"));
        let task_id = world.job("j").task_ids[0].clone();
        let epoch = world.assign(&task_id, "node-a");
        let status = if done { TaskStatus::COMPLETED } else { TaskStatus::FAILED };
        world.ok(report(&task_id, epoch, status, |report| report.exit_code = 64));
        let left = views::list_kv(&world.rows, None, "", &[], 0, false).expect("memory").keys;
        assert_eq!(left.iter().map(|key| key.key.as_str()).collect::<Vec<_>>(), ["stays"]);
        let late = world.must(put_by("rdzv/a", "", 0, "j"), Outcome::PRECONDITION);
        assert!(late.message.contains("over"), "{}", late.message);
    }
}

#[test]
fn invalid_keys_and_values_are_refused() {
    let mut world = world();
    let long = "k".repeat(KV_KEY_BYTES_MAX + 1);
    let large = vec![0; KV_INLINE_BYTES_MAX + 1];
    for (kind, field) in [
        (put("", b""), "request: a key is empty"),
        (put(&long, b""), "key:"),
        (put("k", &large), "value:"),
    ] {
        let reply = world.must(kind, Outcome::INVALID);
        assert!(reply.message.starts_with(field), "{}", reply.message);
    }
    world.must(put_by("k", "", 0, "unknown"), Outcome::NOT_FOUND);
    assert_eq!(views::kv_state(&world.rows).expect("memory").rows, 0);
}

#[test]
fn lists_have_a_prefix_and_pages() {
    let mut world = world();
    for key in ["a", "b/1", "b/2", "b/3", "c"] {
        world.ok(put(key, key.as_bytes()));
    }
    let mut token = Vec::new();
    let mut seen = Vec::new();
    loop {
        let page = views::list_kv(&world.rows, None, "b/", &token, 2, true).expect("memory");
        seen.extend(page.keys.iter().map(|key| (key.key.clone(), key.data.clone())));
        token = page.next_page_token;
        if token.is_empty() {
            break;
        }
    }
    let wanted: Vec<_> = ["b/1", "b/2", "b/3"]
        .iter()
        .map(|key| ((*key).to_owned(), key.as_bytes().to_vec()))
        .collect();
    assert_eq!(seen, wanted);
}

#[test]
fn a_key_may_have_4_kib_but_a_reply_stays_small() {
    let mut world = world();
    let key = "k".repeat(4 << 10);
    world.ok(put(&key, b"v"));
    let reply = assert_no_effect(&mut world, cas(&key, 0, b""));
    assert!(reply.message.len() + reply.data.len() < 1 << 10, "{reply:?}");
}
