//! Generates linearizable histories with a simulated register, and corrupts them.

use raftgrid_base::SplitMix64;

use crate::linearizability::{Answer, Done, History, Kind, Op, Outcome, State, Value, step};

/// The parameters of a generated history.
#[derive(Clone, Copy)]
pub(super) struct Shape {
    pub ops: usize,
    pub keys: u64,
    /// Longest time between an operation's call and its effect, and between its effect and its
    /// return.
    pub overlap: u64,
    /// One in this many operations gets no answer. 0: all get one.
    pub unknown: u64,
    pub seals: bool,
    pub versions: bool,
}

struct Register {
    state: State,
    version: Option<u64>,
}

fn kind(rng: &mut SplitMix64, tag: u64, state: State, seals: bool) -> Kind {
    match rng.below(if seals { 10 } else { 9 }) {
        0..=3 => Kind::Read,
        4 | 5 => Kind::Write { tag },
        6 => Kind::Swap { expect: None, tag },
        // The expected value is often right.
        7 | 8 => {
            let expect =
                if rng.one_in(3) { Some(rng.below(tag)) } else { state.map(|value| value.tag) };
            Kind::Swap { expect, tag }
        }
        _ => Kind::Seal,
    }
}

/// Generates a history. The effects happen in the order of `ops`, each between its call and its
/// return.
pub(super) fn register_history(rng: &mut SplitMix64, shape: Shape) -> History {
    let mut registers: Vec<Register> =
        (0..shape.keys).map(|_| Register { state: None, version: None }).collect();
    let mut ops = Vec::new();
    // Positions have gaps, as if there were other writes.
    let mut now = shape.overlap * 2;
    let mut position = 10;
    for number in 0..shape.ops {
        now += 1 + rng.below(4);
        let key = rng.below(shape.keys) as usize;
        let register = &mut registers[key];
        let kind = kind(rng, number as u64 + 1, register.state, shape.seals);
        let invoked = now - rng.below(shape.overlap.max(1));
        let unknown = shape.unknown > 0 && rng.one_in(shape.unknown);
        // Only an operation without an answer may have no effect.
        if unknown && rng.one_in(2) {
            ops.push(op(number, key, kind, invoked, Outcome::Unknown));
            continue;
        }
        let before = register.state;
        let found_sealed = before.is_some_and(|value| value.sealed);
        register.state =
            step(before, kind, None).expect("without an answer every operation is possible");
        let answer = answer_of(before, kind);
        let changed = answer == Answer::Accepted && !(kind == Kind::Seal && found_sealed);
        position += 1 + rng.below(3);
        if changed {
            register.version = Some(position);
        }
        // If the key was already sealed, the answer has the position of that seal.
        let reported = if kind == Kind::Seal && answer == Answer::Accepted {
            register.version
        } else {
            Some(position)
        };
        let done = Done {
            at: now + rng.below(shape.overlap.max(1)),
            answer,
            position: reported,
            version: if shape.versions { register.version } else { None },
        };
        ops.push(op(
            number,
            key,
            kind,
            invoked,
            if unknown { Outcome::Unknown } else { Outcome::Done(done) },
        ));
    }
    History { ops }
}

fn op(number: usize, key: usize, kind: Kind, invoked: u64, outcome: Outcome) -> Op {
    Op { client: number as u32, key: format!("k{key}"), kind, invoked, outcome }
}

pub(super) fn answer_of(state: State, kind: Kind) -> Answer {
    [Answer::Accepted, Answer::Refused, Answer::Found(state)]
        .into_iter()
        .find(|answer| step(state, kind, Some(*answer)).is_some())
        .expect("one of the answers is right")
}

/// Changes one answer, time or position. The history may still be linearizable.
pub(super) fn corrupt(rng: &mut SplitMix64, history: &mut History) {
    let count = history.ops.len() as u64;
    let tags: Vec<u64> = (1..=count).collect();
    let index = rng.below(count) as usize;
    let op = &mut history.ops[index];
    let found =
        if rng.one_in(4) { None } else { Some(Value::new(tags[rng.below(count) as usize])) };
    match (&mut op.outcome, rng.below(5)) {
        (Outcome::Done(done), 0..=2) => match done.answer {
            Answer::Found(_) => {
                done.answer = Answer::Found(found);
                done.version = None;
            }
            Answer::Accepted if !matches!(op.kind, Kind::Write { .. }) => {
                done.answer = Answer::Refused
            }
            Answer::Accepted => op.invoked = done.at,
            Answer::Refused => done.answer = Answer::Accepted,
        },
        (Outcome::Done(done), 3) => done.at = op.invoked,
        (Outcome::Done(done), _) => op.invoked = done.at,
        (Outcome::Unknown, _) => op.invoked += 20,
    }
}

/// Sets the positions of all answers so that they match `order`. The history must have only one
/// key.
pub(super) fn set_positions(history: &mut History, order: &[usize], versions: bool) {
    let mut state: State = None;
    let mut version = None;
    for (number, index) in order.iter().enumerate() {
        let op = &mut history.ops[*index];
        let position = 10 * (number as u64 + 1);
        let before = state;
        state = step(state, op.kind, None).expect("without an answer every operation is possible");
        if state != before {
            version = Some(position);
        }
        if let Outcome::Done(done) = &mut op.outcome {
            done.position = if op.kind == Kind::Seal && done.answer == Answer::Accepted {
                version
            } else {
                Some(position)
            };
            done.version = if versions { version } else { None };
        }
    }
}
