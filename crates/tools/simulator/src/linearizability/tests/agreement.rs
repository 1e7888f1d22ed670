//! Compares the checkers with each other and with a search through all orders.

use raftgrid_base::SplitMix64;

use super::generator::{Shape, corrupt, register_history, set_positions};
use crate::linearizability::{
    Answer, History, Kind, Op, State, Verdict, check_positions, search, search_key, step,
};

const STEPS: u64 = 1 << 20;

/// Tries every order of every subset of the unanswered operations. This only works for a few
/// operations, but it is too simple to be wrong.
fn possible(ops: &[&Op], done: &mut Vec<bool>, state: State) -> bool {
    if ops.iter().zip(done.iter()).all(|(op, done)| *done || op.done().is_none()) {
        return true;
    }
    for at in 0..ops.len() {
        let free = !done[at]
            && ops.iter().zip(done.iter()).all(|(other, done)| *done || !other.precedes(ops[at]));
        let Some(after) =
            free.then(|| step(state, ops[at].kind, ops[at].done().map(|it| it.answer))).flatten()
        else {
            continue;
        };
        done[at] = true;
        let found = possible(ops, done, after);
        done[at] = false;
        if found {
            return true;
        }
    }
    false
}

fn searched(history: &History) -> Option<Vec<usize>> {
    let all: Vec<usize> = (0..history.ops.len()).collect();
    match search_key(history, "k0", &all, STEPS).0 {
        Verdict::Linearizable(order) => Some(order),
        Verdict::Impossible(_) => None,
        Verdict::Undecided(steps) => panic!("undecided after {steps} steps"),
    }
}

#[test]
fn the_search_agrees_with_trying_every_order() {
    let mut rng = SplitMix64::new(1);
    let mut good = 0;
    let mut bad = 0;
    for round in 0..20_000 {
        let shape = Shape {
            ops: 1 + (round % 7),
            keys: 1,
            overlap: 1 + rng.below(12),
            unknown: 4,
            seals: true,
            versions: false,
        };
        let mut history = register_history(&mut rng, shape);
        for _ in 0..rng.below(3) {
            corrupt(&mut rng, &mut history);
        }
        let ops: Vec<&Op> = history.ops.iter().collect();
        let expected = possible(&ops, &mut vec![false; ops.len()], None);
        let found = searched(&history);
        assert_eq!(
            found.is_some(),
            expected,
            "round {round}\n{}",
            history.lines(&(0..ops.len()).collect::<Vec<_>>())
        );
        *if expected { &mut good } else { &mut bad } += 1;
    }
    assert!(good > 1_000 && bad > 1_000, "{good} good, {bad} bad: one side was hardly tried");
}

#[test]
fn the_order_of_the_search_respects_time_and_explains_every_answer() {
    let mut rng = SplitMix64::new(2);
    for _ in 0..500 {
        let shape =
            Shape { ops: 60, keys: 1, overlap: 20, unknown: 8, seals: true, versions: false };
        let history = register_history(&mut rng, shape);
        let order = searched(&history).expect("the history of a register must be linearizable");
        let mut state = None;
        for (at, index) in order.iter().enumerate() {
            let op = &history.ops[*index];
            assert!(
                order[at + 1..].iter().all(|later| !history.ops[*later].precedes(op)),
                "against time: {op}"
            );
            state = step(state, op.kind, op.done().map(|it| it.answer))
                .unwrap_or_else(|| panic!("unexplained: {op}"));
        }
        let answered = history.ops.iter().filter(|op| op.done().is_some()).count();
        assert_eq!(
            order.iter().filter(|index| history.ops[**index].done().is_some()).count(),
            answered
        );
    }
}

#[test]
fn both_checkers_accept_the_history_of_a_register() {
    let mut rng = SplitMix64::new(3);
    for round in 0..400 {
        let versions = round % 2 == 0;
        let shape =
            Shape { ops: 300, keys: 5, overlap: 30, unknown: 10, seals: versions, versions };
        let history = register_history(&mut rng, shape);
        let found = search(&history);
        assert!(found.ok(), "search: {:?}", found.violations);
        assert_eq!(check_positions(&history), vec![], "round {round}");
    }
}

/// If no order explains a history, its positions must be wrong, too. If an order exists, the
/// positions of that order must be accepted.
#[test]
fn positions_and_search_accept_the_same_histories() {
    let mut rng = SplitMix64::new(4);
    let mut allowed = 0;
    let mut refused = 0;
    let mut explained = 0;
    for round in 0..20_000 {
        let versions = round % 2 == 0;
        let shape = Shape {
            ops: 12,
            keys: 1,
            overlap: 15,
            unknown: (round % 3) * 3,
            seals: versions,
            versions,
        };
        let mut history = register_history(&mut rng, shape);
        for _ in 0..rng.below(4) {
            corrupt(&mut rng, &mut history);
        }
        let wrong = check_positions(&history);
        let order = searched(&history);
        // An unseen change without an answer may explain a refusal or a seal. Only the search
        // handles that.
        let any = |what: fn(&Op) -> bool| history.ops.iter().any(what);
        let excused = any(|op| {
            op.kind == Kind::Seal || op.done().is_some_and(|it| it.answer == Answer::Refused)
        });
        let comparable = !(excused && any(|op| op.done().is_none()));
        let show = || history.lines(&(0..history.ops.len()).collect::<Vec<_>>());
        assert!(
            !comparable || !wrong.is_empty() || order.is_some(),
            "round {round}: positions allow what no order explains\n{}",
            show()
        );
        *if wrong.is_empty() { &mut allowed } else { &mut refused } += u32::from(comparable);
        if let Some(order) = order {
            set_positions(&mut history, &order, versions);
            let wrong = check_positions(&history);
            assert_eq!(wrong, vec![], "round {round}, order {order:?}\n{}", history.lines(&order));
            explained += 1;
        }
    }
    assert!(
        allowed > 1_000 && refused > 1_000 && explained > 1_000,
        "{allowed} {refused} {explained}"
    );
}

#[test]
fn positions_are_accepted_only_in_the_order_of_time() {
    let mut rng = SplitMix64::new(5);
    for _ in 0..300 {
        // Without overlap, only one order is possible.
        let shape =
            Shape { ops: 30, keys: 1, overlap: 1, unknown: 0, seals: false, versions: true };
        let mut history = register_history(&mut rng, shape);
        assert_eq!(check_positions(&history), vec![]);
        let updates: Vec<usize> =
            (0..history.ops.len()).filter(|at| history.ops[*at].kind != Kind::Read).collect();
        let one = updates[0];
        let other = updates[updates.len() - 1];
        let position =
            |history: &History, at: usize| history.ops[at].done().and_then(|it| it.position);
        let first = position(&history, one);
        let last = position(&history, other);
        for (at, position) in [(one, last), (other, first)] {
            if let crate::linearizability::Outcome::Done(done) = &mut history.ops[at].outcome {
                done.position = position;
            }
        }
        assert!(!check_positions(&history).is_empty(), "two answers have changed their positions");
    }
}

#[test]
fn a_long_contended_history_is_decided_within_the_limit() {
    let mut rng = SplitMix64::new(6);
    for _ in 0..20 {
        let shape =
            Shape { ops: 2_000, keys: 1, overlap: 15, unknown: 30, seals: false, versions: false };
        let history = register_history(&mut rng, shape);
        let found = search(&history);
        assert!(found.ok(), "{:?} {:?}", found.violations, found.undecided);
    }
}
