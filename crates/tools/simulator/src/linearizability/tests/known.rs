//! Incorrect histories that well-known bugs cause, and similar ones that are correct.

use crate::linearizability::{
    Answer, Done, History, Kind, Op, Outcome, Tag, Time, Value, Verdict, check_positions, search,
};

fn op(kind: Kind, invoked: Time, answer: Option<(Time, Answer, u64)>) -> Op {
    let outcome = answer.map_or(Outcome::Unknown, |(at, answer, position)| {
        Outcome::Done(Done { at, answer, position: Some(position), version: None })
    });
    Op { client: 0, key: "k".to_owned(), kind, invoked, outcome }
}

fn write(tag: Tag, invoked: Time, at: Time, position: u64) -> Op {
    op(Kind::Write { tag }, invoked, Some((at, Answer::Accepted, position)))
}

fn lost_write(tag: Tag, invoked: Time) -> Op {
    op(Kind::Write { tag }, invoked, None)
}

fn read(found: Option<Tag>, invoked: Time, at: Time, position: u64) -> Op {
    op(Kind::Read, invoked, Some((at, Answer::Found(found.map(Value::new)), position)))
}

fn create(tag: Tag, invoked: Time, at: Time, answer: Answer, position: u64) -> Op {
    op(Kind::Swap { expect: None, tag }, invoked, Some((at, answer, position)))
}

/// Checks that both checkers accept the history or both reject it.
fn check(what: &str, ops: Vec<Op>, right: bool) {
    let history = History { ops };
    assert_eq!(search(&history).ok(), right, "search, {what}");
    let wrong = check_positions(&history);
    assert_eq!(wrong.is_empty(), right, "positions, {what}: {wrong:?}");
}

#[test]
fn a_stale_read_is_found() {
    let stale = |at| vec![write(1, 0, 5, 10), write(2, 10, 15, 20), read(Some(1), at, 30, 15)];
    check("after the second write", stale(20), false);
    check("beside the second write", stale(12), true);
    check("nothing, after a write", vec![write(1, 0, 5, 10), read(None, 6, 7, 5)], false);
}

#[test]
fn a_lost_write_is_found() {
    check("lost", vec![write(1, 0, 5, 10), write(2, 10, 15, 20), read(Some(1), 20, 25, 30)], false);
    check("lost on a new leader", vec![write(1, 0, 5, 10), read(None, 20, 25, 30)], false);
    check(
        "not lost: the write was never acknowledged",
        vec![lost_write(1, 0), read(None, 20, 25, 30)],
        true,
    );
}

#[test]
fn a_write_that_takes_effect_twice_is_found() {
    let twice = |second: u64| {
        vec![
            write(1, 0, 5, 10),
            read(Some(1), 6, 7, 10),
            write(2, 10, 15, 20),
            read(Some(2), 16, 17, 20),
            read(Some(1), second, second + 1, 30),
        ]
    };
    check("acknowledged, then again", twice(20), false);
    let unknown = |seen: &[(Option<Tag>, u64)]| {
        let mut ops = vec![lost_write(1, 0), write(2, 10, 15, 20)];
        ops.extend(seen.iter().map(|(tag, at)| read(*tag, *at, at + 1, at + 5)));
        ops
    };
    check("without an answer: late", unknown(&[(Some(2), 20), (Some(1), 30)]), true);
    check("without an answer: before", unknown(&[(Some(2), 20), (Some(2), 30)]), true);
    check(
        "without an answer: there, gone, there",
        unknown(&[(Some(1), 20), (Some(2), 30), (Some(1), 40)]),
        false,
    );
}

#[test]
fn a_read_of_a_value_before_its_write_is_found() {
    check("before", vec![read(Some(1), 0, 5, 10), write(1, 10, 15, 12)], false);
    check("before, and never answered", vec![read(Some(1), 0, 5, 10), lost_write(1, 10)], false);
    check(
        "while the write is in progress",
        vec![read(Some(1), 0, 12, 12), write(1, 10, 15, 11)],
        true,
    );
    check("never written", vec![read(Some(7), 0, 5, 10)], false);
}

#[test]
fn a_race_with_two_winners_or_none_is_found() {
    let race = |one, other, found| {
        vec![create(1, 0, 20, one, 10), create(2, 0, 20, other, 20), read(found, 30, 35, 40)]
    };
    check("two", race(Answer::Accepted, Answer::Accepted, Some(2)), false);
    check("none", race(Answer::Refused, Answer::Refused, None), false);
    check("the loser is there", race(Answer::Accepted, Answer::Refused, Some(2)), false);
    check("one", race(Answer::Accepted, Answer::Refused, Some(1)), true);
}

#[test]
fn only_positions_detect_a_log_order_that_contradicts_time() {
    let ops = vec![write(1, 0, 5, 20), write(2, 10, 15, 10)];
    let history = History { ops };
    assert!(search(&history).ok(), "without a read, every order explains the answers");
    assert!(!check_positions(&history).is_empty());
    let shared = History { ops: vec![write(1, 0, 50, 10), write(2, 10, 50, 10)] };
    assert!(!check_positions(&shared).is_empty(), "two changes at one place");
}

#[test]
fn contradictory_versions_are_found() {
    let seen = |tag: Tag, version, at, position| {
        let mut op = read(Some(tag), at, at + 1, position);
        if let Outcome::Done(done) = &mut op.outcome {
            done.version = Some(version);
        }
        op
    };
    let base = || vec![write(1, 0, 5, 10), write(2, 10, 15, 20)];
    let with = |more: Op| History { ops: base().into_iter().chain([more]).collect() };
    assert_eq!(check_positions(&with(seen(2, 20, 20, 25))), vec![]);
    assert!(
        !check_positions(&with(seen(2, 19, 20, 25))).is_empty(),
        "a place where nothing was written"
    );
    assert!(!check_positions(&with(seen(1, 20, 20, 25))).is_empty(), "the place of another write");
}

#[test]
fn seals_are_one_way() {
    let sealed = |tag, invoked: Time, position| {
        let found = Answer::Found(Some(Value { tag, sealed: true }));
        op(Kind::Read, invoked, Some((invoked + 1, found, position)))
    };
    let seal = |at: Time, position| op(Kind::Seal, at, Some((at + 1, Answer::Accepted, position)));
    let base = |more: Vec<Op>| {
        let mut ops = vec![create(1, 0, 5, Answer::Accepted, 10)];
        ops.extend(more);
        ops
    };
    check("sealed and seen", base(vec![seal(10, 20), sealed(1, 15, 25), seal(30, 20)]), true);
    check("sealed, then not", base(vec![seal(10, 20), read(Some(1), 15, 16, 25)]), false);
    check("sealed without a request", base(vec![sealed(1, 15, 25)]), false);
    check(
        "sealed by an unanswered request",
        base(vec![op(Kind::Seal, 12, None), sealed(1, 15, 25)]),
        true,
    );
    check(
        "sealed before it was asked",
        base(vec![sealed(1, 15, 25), op(Kind::Seal, 18, None)]),
        false,
    );
}

#[test]
fn a_search_that_gives_up_is_undecided() {
    let ops: Vec<Op> = (1..40)
        .map(|tag| write(tag, 0, 100, tag * 10))
        .chain([read(None, 200, 201, 1_000)])
        .collect();
    let history = History { ops };
    let indices: Vec<usize> = (0..history.ops.len()).collect();
    let (verdict, steps) = crate::linearizability::search_key(&history, "k", &indices, 1_000);
    assert_eq!(verdict, Verdict::Undecided(steps));
}
