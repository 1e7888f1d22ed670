//! The history of a run: the operations of all clients and their answers.

use std::collections::BTreeMap;
use std::fmt;

/// A point in time. All times of a history come from one clock; the unit doesn't matter.
pub type Time = u64;
/// Identifies a written value. Each write to a key uses its own tag, so a value tells who wrote it.
pub type Tag = u64;

/// The value of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Value {
    /// Identifies the write.
    pub tag: Tag,
    /// No longer changes. For a task: it was cancelled.
    pub sealed: bool,
}

impl Value {
    /// Returns a value that isn't sealed.
    pub fn new(tag: Tag) -> Self {
        Self { tag, sealed: false }
    }
}

/// A kind of operation on a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// Sets the value unconditionally.
    Write { tag: Tag },
    /// Reads the value.
    Read,
    /// Compare and swap: sets the value if the current one is `expect` and isn't sealed. Submitting
    /// a task under a client-chosen id is a swap that expects no value.
    Swap {
        /// `None`: the key must have no value yet.
        expect: Option<Tag>,
        tag: Tag,
    },
    /// Seals the current value. Succeeds if it is already sealed, and is refused if there is no
    /// value. Cancelling a task is a seal.
    Seal,
}

/// The content of an answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Answer {
    /// A `Write`, `Swap` or `Seal` took effect.
    Accepted,
    /// A `Swap` or `Seal` didn't match the current value and changed nothing.
    Refused,
    /// The result of a `Read`.
    Found(Option<Value>),
}

/// An answer that the client received.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Done {
    /// When the answer arrived.
    pub at: Time,
    pub answer: Answer,
    /// Log position. For a change: its own position. For a read or a refusal: the position up to
    /// which the log was considered. `None`: unknown.
    pub position: Option<u64>,
    /// Log position of the value's last change. `None`: unknown.
    pub version: Option<u64>,
}

/// How an operation ended for its client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// There was no answer. The operation may take effect at any later time, or never.
    Unknown,
    Done(Done),
}

/// One operation of one client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Op {
    /// The client's number, for messages only.
    pub client: u32,
    pub key: String,
    pub kind: Kind,
    /// When the client sent the request.
    pub invoked: Time,
    pub outcome: Outcome,
}

impl Op {
    /// Returns the answer, if there is one.
    pub fn done(&self) -> Option<&Done> {
        match &self.outcome {
            Outcome::Unknown => None,
            Outcome::Done(done) => Some(done),
        }
    }

    /// Returns whether this operation was answered before `other` was invoked.
    pub fn precedes(&self, other: &Op) -> bool {
        self.done().is_some_and(|done| done.at < other.invoked)
    }
}

impl fmt::Display for Op {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:>12} client {:<3} {} {:?}", self.invoked, self.client, self.key, self.kind)?;
        match &self.outcome {
            Outcome::Unknown => write!(f, " → unknown"),
            Outcome::Done(done) => {
                write!(f, " → {:?} at {}", done.answer, done.at)?;
                done.position.map_or(Ok(()), |position| write!(f, " position {position}"))?;
                done.version.map_or(Ok(()), |version| write!(f, " version {version}"))
            }
        }
    }
}

/// The operations of a run, in any order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct History {
    /// Violations refer to operations by their index in this list.
    pub ops: Vec<Op>,
}

impl History {
    /// Returns the indices of each key's operations.
    pub fn by_key(&self) -> BTreeMap<&str, Vec<usize>> {
        let mut keys: BTreeMap<&str, Vec<usize>> = BTreeMap::new();
        for (index, op) in self.ops.iter().enumerate() {
            keys.entry(&op.key).or_default().push(index);
        }
        keys
    }

    /// Returns the operations with these indices as text, one per line.
    pub fn lines(&self, indices: &[usize]) -> String {
        indices
            .iter()
            .filter_map(|index| self.ops.get(*index))
            .map(|op| format!("{op}\n"))
            .collect()
    }
}
