//! Transactions, leases and the history of keys, compared with a simple model.

use std::collections::BTreeMap;

use crate::common::*;
use protobuf::{Message, SingularPtrField};
use raftgrid_proto::etcd::{
    Compare, Compare_CompareResult as Result_, Compare_CompareTarget as Target,
    Compare_oneof_target_union as Operand, DeleteRangeRequest, PutRequest, RangeRequest,
    RangeRequest_SortOrder as Order, RangeRequest_SortTarget as Sort, RequestOp,
    RequestOp_oneof_request as Op, ResponseOp_oneof_response as Answer, TxnRequest, TxnResponse,
};
use raftgrid_proto::v1::{Command_oneof_kind as Kind, *};
use raftgrid_state_machine::limits::KV_DELETED_BYTES_MAX;
use raftgrid_state_machine::views::{self, KvBudget, KvCount, KvRangeError};

const ALL: KvBudget = KvBudget { rows: usize::MAX, bytes: usize::MAX };

fn op(op: Op) -> RequestOp {
    RequestOp { request: Some(op), ..RequestOp::default() }
}

fn put(key: &str, value: &str) -> PutRequest {
    PutRequest { key: key.into(), value: value.into(), ..PutRequest::default() }
}

fn range(key: &str, end: &str) -> RangeRequest {
    RangeRequest { key: key.into(), range_end: end.into(), ..RangeRequest::default() }
}

fn delete(key: &str, end: &str) -> DeleteRangeRequest {
    DeleteRangeRequest { key: key.into(), range_end: end.into(), ..DeleteRangeRequest::default() }
}

fn compare(key: &str, target: Target, result: Result_, operand: Operand) -> Compare {
    Compare { key: key.into(), target, result, target_union: Some(operand), ..Compare::default() }
}

fn txn(compare: Vec<Compare>, success: Vec<RequestOp>, failure: Vec<RequestOp>) -> TxnRequest {
    TxnRequest {
        compare: compare.into(),
        success: success.into(),
        failure: failure.into(),
        ..TxnRequest::default()
    }
}

fn command(request: TxnRequest) -> Kind {
    Kind::kv_txn(KvTxn { request: SingularPtrField::some(request), ..KvTxn::default() })
}

fn response(reply: &CommandReply) -> TxnResponse {
    KvTxnReply::parse_from_bytes(&reply.data).expect("a reply").take_response()
}

fn put_one(world: &mut World, key: &str, value: &str) -> u64 {
    let reply =
        world.ok(command(txn(Vec::new(), vec![op(Op::request_put(put(key, value)))], Vec::new())));
    assert!(reply.data.is_empty(), "the revision says everything");
    reply.number
}

fn compact(revision: u64) -> Kind {
    Kind::kv_compact(KvCompact { revision, ..KvCompact::default() })
}

/// Keys and values in a range at a revision.
fn read(world: &World, request: &RangeRequest) -> Vec<(String, String)> {
    let text = |bytes: Vec<u8>| String::from_utf8(bytes).expect("text");
    let found = views::kv_range(&world.rows, request, &mut ALL.clone()).expect("it can be read");
    found.rows.into_iter().map(|row| (text(row.key), text(row.value))).collect()
}

#[test]
fn versions_and_revisions_count_as_in_etcd() {
    let mut world = World::new();
    assert_eq!(views::kv_state(&world.rows).expect("memory").revision, 1, "an empty store");
    assert_eq!(
        [
            put_one(&mut world, "a", "1"),
            put_one(&mut world, "a", "2"),
            put_one(&mut world, "b", "1")
        ],
        [2, 3, 4]
    );
    let row = views::kv(&world.rows, "a").expect("memory").expect("it exists");
    assert_eq!((row.created, row.revision, row.version), (2, 3, 2));
    let both = vec![op(Op::request_put(put("a", "3"))), op(Op::request_put(put("c", "1")))];
    assert_eq!(
        world.ok(command(txn(Vec::new(), both, Vec::new()))).number,
        5,
        "one revision for both"
    );
    let gone = vec![op(Op::request_delete_range(delete("a", "")))];
    assert_eq!(
        response(&world.ok(command(txn(Vec::new(), gone.clone(), Vec::new()))))
            .get_header()
            .revision,
        6
    );
    assert_eq!(world.ok(command(txn(Vec::new(), gone, Vec::new()))).number, 6, "nothing changed");
    put_one(&mut world, "a", "4");
    let row = views::kv(&world.rows, "a").expect("memory").expect("it exists");
    assert_eq!((row.created, row.revision, row.version), (7, 7, 1));
}

#[test]
fn comparisons_choose_the_branch() {
    let mut world = World::new();
    put_one(&mut world, "a", "b");
    let cases = [
        (compare("a", Target::VALUE, Result_::EQUAL, Operand::value(b"b".to_vec())), true),
        (compare("a", Target::VALUE, Result_::GREATER, Operand::value(b"a".to_vec())), true),
        (compare("a", Target::VALUE, Result_::LESS, Operand::value(b"a".to_vec())), false),
        (compare("a", Target::VERSION, Result_::EQUAL, Operand::version(1)), true),
        (compare("a", Target::MOD, Result_::NOT_EQUAL, Operand::mod_revision(2)), false),
        (compare("a", Target::CREATE, Result_::GREATER, Operand::create_revision(0)), true),
        (compare("a", Target::LEASE, Result_::EQUAL, Operand::lease(0)), true),
        (compare("none", Target::CREATE, Result_::EQUAL, Operand::create_revision(0)), true),
        (compare("none", Target::VALUE, Result_::NOT_EQUAL, Operand::value(b"x".to_vec())), false),
    ];
    for (case, holds) in cases {
        let request =
            txn(vec![case.clone()], Vec::new(), vec![op(Op::request_range(range("a", "")))]);
        let reply = response(&world.ok(command(request)));
        assert_eq!(
            (reply.succeeded, reply.responses.len()),
            (holds, usize::from(!holds)),
            "{case:?}"
        );
    }
    let mut all = compare("a", Target::VERSION, Result_::EQUAL, Operand::version(1));
    all.range_end = vec![0];
    assert!(response(&world.ok(command(txn(vec![all.clone()], Vec::new(), Vec::new())))).succeeded);
    put_one(&mut world, "b", "1");
    put_one(&mut world, "b", "2");
    assert!(!response(&world.ok(command(txn(vec![all], Vec::new(), Vec::new())))).succeeded);
}

#[test]
fn operations_see_earlier_changes_and_nested_comparisons_the_state_before() {
    let mut world = World::new();
    put_one(&mut world, "a", "old");
    let unchanged = compare("a", Target::VALUE, Result_::EQUAL, Operand::value(b"old".to_vec()));
    let inner = txn(vec![unchanged], vec![op(Op::request_put(put("b", "inner")))], Vec::new());
    let mut replacing = put("a", "new");
    replacing.prev_kv = true;
    let operations = vec![
        op(Op::request_put(replacing)),
        op(Op::request_range(range("a", ""))),
        op(Op::request_txn(inner)),
    ];
    let reply = response(&world.ok(command(txn(Vec::new(), operations, Vec::new()))));
    let [
        Some(Answer::response_put(put)),
        Some(Answer::response_range(read)),
        Some(Answer::response_txn(inner)),
    ] = [0, 1, 2].map(|at| reply.responses[at].response.clone())
    else {
        panic!("{reply:?}")
    };
    assert_eq!(
        (put.get_prev_kv().get_value(), read.kvs[0].get_value()),
        (&b"old"[..], &b"new"[..])
    );
    assert!(inner.succeeded);
    assert_eq!(views::kv(&world.rows, "b").expect("memory").expect("it exists").revision, 3);
}

#[test]
fn invalid_transactions_change_nothing() {
    let mut world = World::new();
    put_one(&mut world, "a", "1");
    let mut keeps = put("none", "");
    keeps.ignore_value = true;
    let mut both = put("a", "x");
    both.ignore_value = true;
    let mut leased = put("a", "x");
    leased.lease = 77;
    let mut future = range("a", "");
    future.revision = 99;
    let nested = txn(Vec::new(), vec![op(Op::request_put(put("k", "2")))], Vec::new());
    let many: Vec<RequestOp> =
        (0..129).map(|n| op(Op::request_put(put(&n.to_string(), "x")))).collect();
    let cases: Vec<(Vec<RequestOp>, Outcome, KvRefusal)> = vec![
        (vec![op(Op::request_put(put("", "x")))], Outcome::INVALID, KvRefusal::KV_OTHER),
        (vec![RequestOp::new()], Outcome::INVALID, KvRefusal::KV_OTHER),
        (vec![op(Op::request_put(both))], Outcome::INVALID, KvRefusal::KV_OTHER),
        (many, Outcome::INVALID, KvRefusal::KV_OTHER),
        (
            vec![op(Op::request_put(put("k", "1"))), op(Op::request_put(put("k", "2")))],
            Outcome::INVALID,
            KvRefusal::KV_OTHER,
        ),
        (
            vec![op(Op::request_put(put("k", "1"))), op(Op::request_txn(nested))],
            Outcome::INVALID,
            KvRefusal::KV_OTHER,
        ),
        (
            vec![
                op(Op::request_put(put("k", "1"))),
                op(Op::request_delete_range(delete("a", "z"))),
            ],
            Outcome::INVALID,
            KvRefusal::KV_OTHER,
        ),
        (vec![op(Op::request_put(keeps))], Outcome::NOT_FOUND, KvRefusal::KV_KEY_NOT_FOUND),
        (vec![op(Op::request_put(leased))], Outcome::NOT_FOUND, KvRefusal::KV_LEASE_NOT_FOUND),
        (
            vec![op(Op::request_put(put("k", "1"))), op(Op::request_range(future))],
            Outcome::PRECONDITION,
            KvRefusal::KV_FUTURE_REVISION,
        ),
    ];
    let before = read(&world, &range("\0", "\0"));
    for (operations, outcome, refusal) in cases {
        let reply = world.must(command(txn(Vec::new(), operations, Vec::new())), outcome);
        assert_eq!(reply.kv_refusal, refusal, "{}", reply.message);
        assert_eq!(
            (
                read(&world, &range("\0", "\0")),
                views::kv_state(&world.rows).expect("memory").revision
            ),
            (before.clone(), 2)
        );
    }
}

#[test]
fn ranges_have_limits_orders_and_filters() {
    let mut world = World::new();
    for (key, value) in [("a", "3"), ("b", "1"), ("c", "2"), ("b", "4"), ("d", "0")] {
        put_one(&mut world, key, value);
    }
    let found = |change: fn(&mut RangeRequest)| {
        let mut request = range("a", "d");
        change(&mut request);
        let found =
            views::kv_range(&world.rows, &request, &mut ALL.clone()).expect("it can be read");
        let keys: String =
            found.rows.iter().map(|row| String::from_utf8_lossy(&row.key).into_owned()).collect();
        (keys, found.more, found.count)
    };
    let of = |keys: &str, more, count| (keys.to_owned(), more, count);
    assert_eq!(found(|_| ()), of("abc", false, 3));
    assert_eq!(found(|it| it.limit = 2), of("ab", true, 3));
    assert_eq!(found(|it| it.range_end = vec![0]), of("abcd", false, 4));
    assert_eq!(found(|it| it.range_end = Vec::new()), of("a", false, 1));
    assert_eq!(found(|it| it.range_end = b"a".to_vec()), of("", false, 0));
    assert_eq!(found(|it| it.count_only = true), of("", false, 3));
    assert_eq!(found(|it| it.sort_order = Order::DESCEND), of("cba", false, 3));
    assert_eq!(found(|it| it.sort_target = Sort::VALUE), of("cab", false, 3));
    assert_eq!(
        found(|it| (it.sort_target, it.sort_order, it.limit) = (Sort::MOD, Order::DESCEND, 1)),
        of("b", true, 3)
    );
    assert_eq!(found(|it| it.min_mod_revision = 4), of("bc", false, 3));
    assert_eq!(found(|it| it.max_create_revision = 3), of("ab", false, 3));
}

#[test]
fn a_lease_takes_its_keys_with_it() {
    let mut world = World::new();
    let grant = |lease, ttl_s| {
        Kind::kv_grant_lease(KvGrantLease { lease, ttl_s, ..KvGrantLease::default() })
    };
    let revoke = |lease| Kind::kv_revoke_lease(KvRevokeLease { lease, ..KvRevokeLease::default() });
    let chosen = world.ok(grant(0, 10)).number as i64;
    assert!(chosen > 0);
    assert_eq!(
        world.must(grant(chosen, 10), Outcome::ALREADY_EXISTS).kv_refusal,
        KvRefusal::KV_LEASE_EXISTS
    );
    world.ok(grant(-5, 10));
    let attached = |key: &str, lease| {
        let put = PutRequest { lease, ..put(key, "v") };
        command(txn(Vec::new(), vec![op(Op::request_put(put))], Vec::new()))
    };
    for (key, lease) in [
        ("a", chosen),
        ("b", chosen),
        ("c", -5),
        ("moved", chosen),
        ("moved", -5),
        ("freed", chosen),
    ] {
        world.ok(attached(key, lease));
    }
    put_one(&mut world, "freed", "no lease");
    let kept = PutRequest { ignore_lease: true, ..put("a", "again") };
    world.ok(command(txn(Vec::new(), vec![op(Op::request_put(kept))], Vec::new())));
    assert_eq!(
        views::kv_of_lease(&world.rows, chosen).expect("memory"),
        [b"a".to_vec(), b"b".to_vec()]
    );
    let revision = views::kv_state(&world.rows).expect("memory").revision;
    assert_eq!(world.ok(revoke(chosen)).number, revision + 1, "all are deleted in one revision");
    let left: Vec<String> =
        read(&world, &range("\0", "\0")).into_iter().map(|(key, _)| key).collect();
    assert_eq!(left, ["c", "freed", "moved"]);
    assert_eq!(
        world.must(revoke(chosen), Outcome::NOT_FOUND).kv_refusal,
        KvRefusal::KV_LEASE_NOT_FOUND
    );
    assert_eq!(views::kv_leases(&world.rows).expect("memory"), [-5]);
}

/// What the store must answer: the keys at each revision, and the changes in order.
#[derive(Default)]
struct Model {
    states: BTreeMap<u64, BTreeMap<String, String>>,
    changes: Vec<(u64, String, Option<String>)>,
}

#[test]
fn all_revisions_can_be_read_and_watched_until_they_are_compacted() {
    let mut world = World::new();
    let mut model = Model::default();
    let mut now = BTreeMap::new();
    let mut compacted = 0;
    let mut random = 7_u64;
    let mut next = |below: u64| {
        random =
            random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (random >> 33) % below
    };
    model.states.insert(1, now.clone());
    for step in 0..300 {
        let revision = views::kv_state(&world.rows).expect("memory").revision;
        let key = format!("k{}", next(6));
        let value = format!("v{step}");
        match next(10) {
            0..=5 => {
                let other = format!("l{}", next(3));
                let operations = vec![
                    op(Op::request_put(put(&key, &value))),
                    op(Op::request_put(put(&other, &value))),
                ];
                world.ok(command(txn(Vec::new(), operations, Vec::new())));
                for key in [key, other] {
                    now.insert(key.clone(), value.clone());
                    model.changes.push((revision + 1, key, Some(value.clone())));
                }
            }
            6..=8 => {
                let end = format!("k{}", next(6));
                let operation = vec![op(Op::request_delete_range(delete(&key, &end)))];
                world.ok(command(txn(Vec::new(), operation, Vec::new())));
                let gone: Vec<String> =
                    now.keys().filter(|it| **it >= key && **it < end).cloned().collect();
                for key in gone {
                    now.remove(&key);
                    model.changes.push((revision + 1, key, None));
                }
            }
            _ => {
                let to = compacted + next(2) * next(revision - compacted + 1);
                if to > compacted {
                    world.ok(compact(to));
                    compacted = to;
                } else {
                    world.ok(Kind::kv_sweep(KvSweep::new()));
                }
            }
        }
        model.states.insert(views::kv_state(&world.rows).expect("memory").revision, now.clone());
        compare_with(&world, &model, compacted);
    }
    assert!(compacted > 50 && model.changes.len() > 300, "{compacted}, {}", model.changes.len());
    world.must(compact(compacted), Outcome::PRECONDITION);
    world.must(compact(10_000), Outcome::PRECONDITION);
}

fn compare_with(world: &World, model: &Model, compacted: u64) {
    for (revision, state) in &model.states {
        let all = RangeRequest { revision: *revision as i64, ..range("\0", "\0") };
        let part = RangeRequest { revision: *revision as i64, limit: 2, ..range("k2", "l2") };
        if *revision < compacted {
            let refused = views::kv_range(&world.rows, &all, &mut ALL.clone());
            assert!(matches!(refused, Err(KvRangeError::Compacted(at)) if at == compacted));
            continue;
        }
        let wanted: Vec<_> = state.clone().into_iter().collect();
        assert_eq!(read(world, &all), wanted, "at revision {revision}");
        let within: Vec<_> = state.range("k2".to_owned().."l2".to_owned()).collect();
        let found = views::kv_range(&world.rows, &part, &mut ALL.clone()).expect("it can be read");
        assert_eq!((found.count, found.more), (within.len() as u64, within.len() > 2));
        assert!(found.rows.iter().zip(&within).all(|(row, (key, _))| row.key == key.as_bytes()));
    }
    let mut from = compacted.max(1);
    let mut seen = Vec::new();
    while from <= views::kv_state(&world.rows).expect("memory").revision {
        let (events, next) = views::kv_events(&world.rows, from, 3, usize::MAX).expect("memory");
        assert!(next > from, "it must get on, also without changes");
        from = next;
        seen.extend(events);
    }
    let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).expect("text");
    let seen: Vec<_> = seen
        .iter()
        .map(|it| (it.revision, text(&it.key), it.row.as_ref().map(|row| text(&row.value))))
        .collect();
    let wanted: Vec<_> =
        model.changes.iter().filter(|(revision, ..)| *revision >= compacted).cloned().collect();
    assert_eq!(seen, wanted);
}

#[test]
fn a_long_history_is_deleted_in_parts() {
    let mut world = World { unchecked: true, ..World::new() };
    for n in 0..2_500 {
        put_one(&mut world, "k", &n.to_string());
    }
    world.ok(compact(2_000));
    let swept = |world: &World| views::kv_state(&world.rows).expect("memory").swept;
    let mut commands = 0;
    while swept(&world) < 2_000 {
        let before = swept(&world);
        world.ok(Kind::kv_sweep(KvSweep::new()));
        assert!(swept(&world) > before);
        commands += 1;
        world.check();
    }
    assert_eq!(commands, 2);
    world.ok(compact(2_501));
    world.check();
}

#[test]
fn a_transaction_has_limits_for_all_that_is_in_it() {
    let mut world = World { unchecked: true, ..World::new() };
    let nested = |depth: usize| {
        let inner = txn(Vec::new(), vec![op(Op::request_put(put("k", "v")))], Vec::new());
        (1..depth)
            .fold(inner, |inner, _| txn(Vec::new(), vec![op(Op::request_txn(inner))], Vec::new()))
    };
    world.ok(command(nested(8)));
    world.must(command(nested(9)), Outcome::INVALID);
    let reads: Vec<RequestOp> = (0..100).map(|_| op(Op::request_range(range("k", "")))).collect();
    let wide: Vec<RequestOp> =
        (0..11).map(|_| op(Op::request_txn(txn(Vec::new(), reads.clone(), Vec::new())))).collect();
    world.must(command(txn(Vec::new(), wide, Vec::new())), Outcome::INVALID);
}

#[test]
fn a_comparison_has_no_limit_of_bytes_and_a_deletion_has_a_large_one() {
    let mut world = World { unchecked: true, ..World::new() };
    let value = "x".repeat(128 << 10);
    for n in 0..KV_DELETED_BYTES_MAX / value.len() {
        put_one(&mut world, &format!("large/{n:04}"), &value);
    }
    let mut holds = |result, revision| {
        let one = compare("large/", Target::MOD, result, Operand::mod_revision(revision));
        let all = Compare { range_end: b"large0".to_vec(), ..one };
        response(&world.ok(command(txn(vec![all], Vec::new(), Vec::new())))).succeeded
    };
    assert_eq!([holds(Result_::GREATER, 1), holds(Result_::LESS, 2_000)], [true, false]);

    let up_to = |end| {
        command(txn(
            Vec::new(),
            vec![op(Op::request_delete_range(delete("large/", end)))],
            Vec::new(),
        ))
    };
    assert_eq!(
        world.must(up_to("large0"), Outcome::PRECONDITION).kv_refusal,
        KvRefusal::KV_TOO_LARGE
    );
    assert_eq!(
        response(&world.ok(up_to("large/0300"))).responses[0].get_response_delete_range().deleted,
        300
    );
}

#[test]
fn a_page_with_a_known_count_equals_a_counted_one_and_reads_no_further() {
    let mut world = World { unchecked: true, ..World::new() };
    let key = |n: usize| format!("k{n:03}");
    let revision =
        (0..300).map(|n| put_one(&mut world, &key(n), "old")).last().expect("there are some");
    // Later changes leave runs of old versions between the current ones.
    for n in (0..300).filter(|n| n % 3 == 0 || (100..115).contains(n)) {
        put_one(&mut world, &key(n), "new");
        put_one(&mut world, &format!("{}-later", key(n)), "new");
    }
    world.ok(command(txn(
        Vec::new(),
        vec![op(Op::request_delete_range(delete("k200", "k210")))],
        Vec::new(),
    )));

    for (limit, step) in [(1, 1), (7, 7), (7, 21)] {
        let mut known =
            KvCount { revision, key: b"k".to_vec(), range_end: b"l".to_vec(), count: 300 };
        for first in (0..300).step_by(step) {
            let request = RangeRequest {
                limit: limit as i64,
                revision: revision as i64,
                ..range(&key(first), "l")
            };
            let page =
                views::kv_page(&world.rows, &request, &known, &mut KvBudget { rows: 150, ..ALL });
            let counted = views::kv_range(&world.rows, &request, &mut ALL.clone());
            for found in [page.expect("it reads few rows"), counted.expect("it can be read")] {
                assert_eq!((found.count, found.more), (300 - first as u64, first + limit < 300));
                let wanted =
                    (first..300).take(limit).map(|n| (key(n).into_bytes(), b"old".to_vec()));
                assert!(
                    found.rows.into_iter().map(|row| (row.key, row.value)).eq(wanted),
                    "{request:?}"
                );
            }
            known = KvCount { key: request.key, count: 300 - first as u64, ..known };
        }
    }
}

#[test]
fn a_range_needs_memory_only_for_what_it_returns() {
    let mut world = World::new();
    for at in 0..100 {
        put_one(&mut world, &format!("k{at:02}"), &"x".repeat(1_000));
    }
    let keys = |request: RangeRequest| {
        let found = views::kv_range(&world.rows, &request, &mut KvBudget { bytes: 3_500, ..ALL })
            .expect("it fits");
        (found.rows.len(), found.rows[0].key.clone(), found.count, found.more)
    };
    let last = RangeRequest { sort_order: Order::DESCEND, limit: 2, ..range("k", "l") };
    assert_eq!(keys(last), (2, b"k99".to_vec(), 100, true));
    assert_eq!(
        keys(RangeRequest { min_mod_revision: 101, ..range("k", "l") }),
        (1, b"k99".to_vec(), 100, false)
    );
}

#[test]
fn one_branch_of_an_inner_transaction_may_put_what_the_other_deletes() {
    let puts = op(Op::request_put(put("a", "1")));
    let deletes = op(Op::request_delete_range(delete("a", "")));
    let inner = op(Op::request_txn(txn(Vec::new(), vec![puts], vec![deletes])));
    assert_eq!(World::new().ok(command(txn(Vec::new(), vec![inner], Vec::new()))).number, 2);
}

#[test]
fn the_state_says_which_revision_is_compacted_next() {
    let mut world = World::new();
    let marked = |world: &World| views::kv_state(&world.rows).expect("memory").marked;
    assert_eq!(
        (put_one(&mut world, "a", "1"), put_one(&mut world, "a", "2"), marked(&world)),
        (2, 3, 2)
    );
    world.ok(compact(2));
    assert_eq!(marked(&world), 3);
    world.ok(compact(3));
    assert_eq!((put_one(&mut world, "a", "3"), marked(&world)), (4, 4));
}

#[test]
fn a_generated_lease_id_avoids_those_that_clients_chose() {
    let mut world = World::new();
    let mut grant = |lease| {
        world
            .ok(Kind::kv_grant_lease(KvGrantLease { lease, ttl_s: 10, ..KvGrantLease::default() }))
            .number as i64
    };
    let first = grant(0);
    let second = grant(0);
    let taken = grant(second + 2 * (second - first));
    assert!(grant(0) > taken);
}
