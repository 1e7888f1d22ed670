//! The sequential model of one key.

use crate::linearizability::history::{Answer, Kind, Value};

/// The value of a key. `None`: it has none yet.
pub type State = Option<Value>;

/// Applies an operation and returns the new state. Returns `None` if the operation couldn't have
/// given this answer. Without an answer, the operation always succeeds.
pub fn step(state: State, kind: Kind, answer: Option<Answer>) -> Option<State> {
    let (after, expected) = match kind {
        Kind::Write { tag } => (Some(Value::new(tag)), Answer::Accepted),
        Kind::Read => (state, Answer::Found(state)),
        Kind::Swap { expect, tag } if state == expect.map(Value::new) => {
            (Some(Value::new(tag)), Answer::Accepted)
        }
        Kind::Swap { .. } => (state, Answer::Refused),
        Kind::Seal => match state {
            Some(value) => (Some(Value { sealed: true, ..value }), Answer::Accepted),
            None => (None, Answer::Refused),
        },
    };
    answer.is_none_or(|answer| answer == expected).then_some(after)
}
