//! Checks linearizability with the log positions in the answers, in O(n log n).
//!
//! The replicated log already orders all operations. An answer contains the position of its change,
//! or the position up to which it read. So nothing has to be searched. The checker verifies these
//! rules:
//!
//! 1. Positions agree with time: an operation comes after everything that was answered before it
//!    was invoked.
//! 2. No two changes have the same position.
//! 3. Each change was requested, matches the state before it and happens only once.
//! 4. Each read returns the last change before its position.
//!
//! If a change got no answer, its position is derived from the reads that saw it. It is the version
//! that they report, or else the lowest position at which the value was seen. No earlier position
//! would explain the other reads any better.
//!
//! Operations without a position are left to `search`. For all others, this checker is stricter
//! than `search`: the log's order may be wrong even if another order would explain the answers.

use std::collections::BTreeMap;

use crate::linearizability::Anomaly;
use crate::linearizability::history::{Answer, History, Kind, Op, Tag, Value};
use crate::linearizability::model::State;

/// Where a change is in the order: its log position, and a rank among the changes at that position.
/// A change that is only known to have happened by a position comes after the change at that
/// position. A value that a swap expected comes before the swap.
type Place = (u64, i64);

const EXACT: i64 = 0;
const SET_BY_THEN: i64 = 1 << 32;
const SEALED_BY_THEN: i64 = SET_BY_THEN + 1;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Change {
    Set(Tag),
    Seal,
}

/// Returns all violations. If there are none, the history is linearizable in the order of the log.
pub fn check_positions(history: &History) -> Vec<Anomaly> {
    let floors = floors(history);
    let mut violations = check_time_order(history, &floors);
    let mut taken: BTreeMap<u64, (usize, &str, Change)> = BTreeMap::new();
    for (key, indices) in history.by_key() {
        let writers = indices
            .iter()
            .filter_map(|index| Some((writes(&history.ops[*index])?, *index)))
            .collect();
        let mut checker = KeyChecker {
            history,
            floors: &floors,
            key,
            indices: &indices,
            writers,
            violations: &mut violations,
        };
        let changes = checker.changes();
        checker.check_unique_positions(&changes, &mut taken);
        checker.replay(&changes);
    }
    violations
}

/// Returns the highest log position in the operation's answer.
fn highest_position(op: &Op) -> Option<u64> {
    op.done().and_then(|done| done.position.max(done.version))
}

/// Returns, for each operation, the highest log position that was known when it was invoked.
fn floors(history: &History) -> Vec<u64> {
    let mut asked: Vec<usize> = (0..history.ops.len()).collect();
    asked.sort_by_key(|index| history.ops[*index].invoked);
    let mut answers: Vec<(u64, u64)> = history
        .ops
        .iter()
        .filter_map(|op| Some((op.done()?.at, highest_position(op).unwrap_or(0))))
        .collect();
    answers.sort_unstable();
    let mut floors = vec![0; history.ops.len()];
    let mut floor = 0;
    let mut at = 0;
    for index in asked {
        while answers.get(at).is_some_and(|(answered, _)| *answered < history.ops[index].invoked) {
            floor = floor.max(answers[at].1);
            at += 1;
        }
        floors[index] = floor;
    }
    floors
}

/// Rule 1.
fn check_time_order(history: &History, floors: &[u64]) -> Vec<Anomaly> {
    let mut out = Vec::new();
    for (index, op) in history.ops.iter().enumerate() {
        let Some(done) = op.done() else { continue };
        let Some(position) = done.position else { continue };
        let floor = floors[index];
        let wrong = match (op.kind, done.answer) {
            (Kind::Write { .. } | Kind::Swap { .. }, Answer::Accepted) => position <= floor,
            // The key may already have been sealed earlier.
            (Kind::Seal, Answer::Accepted) => false,
            _ => position < floor,
        };
        if wrong {
            let cause = format!(
                "position {position}, though {floor} had been answered before it was asked"
            );
            out.push(Anomaly { key: op.key.clone(), ops: vec![index], cause });
        }
    }
    out
}

/// Checks the operations of one key.
struct KeyChecker<'a, 'h> {
    history: &'h History,
    floors: &'a [u64],
    key: &'h str,
    indices: &'a [usize],
    /// The operation that wrote each value.
    writers: BTreeMap<Tag, usize>,
    violations: &'a mut Vec<Anomaly>,
}

impl<'h> KeyChecker<'_, 'h> {
    fn op(&self, index: usize) -> &'h Op {
        &self.history.ops[index]
    }

    fn wrong(&mut self, ops: &[usize], cause: String) {
        self.violations.push(Anomaly { key: self.key.to_owned(), ops: ops.to_vec(), cause });
    }

    /// Returns all changes that answers report, each with the first operation that reports it. Also
    /// adds the changes that follow from reads.
    fn changes(&mut self) -> BTreeMap<Place, (Change, usize)> {
        let mut changes: BTreeMap<Place, (Change, usize)> = BTreeMap::new();
        for index in self.indices.iter().copied() {
            let op = self.op(index);
            let Some(done) = op.done() else { continue };
            let reported = match (op.kind, done.answer) {
                (Kind::Write { tag } | Kind::Swap { tag, .. }, Answer::Accepted) => {
                    done.position.map(|at| (at, Change::Set(tag)))
                }
                (Kind::Seal, Answer::Accepted) => {
                    done.version.or(done.position).map(|at| (at, Change::Seal))
                }
                (_, Answer::Found(Some(value))) => done.version.map(|at| (at, last_change(value))),
                (_, Answer::Found(None) | Answer::Refused | Answer::Accepted) => None,
            };
            let Some((at, change)) = reported else { continue };
            match changes.get(&(at, EXACT)).copied() {
                None => {
                    changes.insert((at, EXACT), (change, index));
                }
                Some((other, by)) if other != change => {
                    self.wrong(
                        &[by, index],
                        format!("position {at} was reported as {other:?} and as {change:?}"),
                    );
                }
                Some(_) => {}
            }
        }
        self.infer(&mut changes);
        changes
    }

    /// Adds the changes that were seen but whose position no answer reports. Their position is the
    /// first one at which they were seen.
    fn infer(&self, changes: &mut BTreeMap<Place, (Change, usize)>) {
        let mut sets: BTreeMap<Tag, Place> =
            changes.iter().filter_map(|(at, (change, _))| Some((set_tag(*change)?, *at))).collect();
        let exact = sets.clone();
        let mut seen_values = self.seen_values();
        seen_values.extend(exact.iter().filter_map(|(tag, at)| self.expected_value(*tag, *at)));
        while let Some((tag, at, index)) = seen_values.pop() {
            if exact.contains_key(&tag) || sets.get(&tag).is_some_and(|known| *known <= at) {
                continue;
            }
            if let Some(later) = sets.insert(tag, at) {
                changes.remove(&later);
            }
            changes.insert(at, (Change::Set(tag), index));
            seen_values.extend(self.expected_value(tag, at));
        }
        self.infer_seals(changes, &sets);
    }

    /// Returns the values that reads saw: tag, position and operation.
    fn seen_values(&self) -> Vec<(Tag, Place, usize)> {
        let mut seen_values = Vec::new();
        for index in self.indices.iter().copied() {
            let Some(done) = self.op(index).done() else { continue };
            let Answer::Found(Some(value)) = done.answer else { continue };
            if let Some(position) = done.position {
                seen_values.push((value.tag, (position, SET_BY_THEN), index));
            }
            if value.sealed
                && let Some(version) = done.version
            {
                seen_values.push((value.tag, (version, EXACT - 1), index));
            }
        }
        seen_values
    }

    /// Returns the value that the swap to `tag` expected. It must have been written before `at`.
    fn expected_value(&self, tag: Tag, at: Place) -> Option<(Tag, Place, usize)> {
        let writer = self.writers.get(&tag).copied()?;
        match self.op(writer).kind {
            Kind::Swap { expect: Some(expected_value), .. } => {
                Some((expected_value, (at.0, at.1 - 1), writer))
            }
            Kind::Swap { expect: None, .. } | Kind::Write { .. } | Kind::Read | Kind::Seal => None,
        }
    }

    fn infer_seals(
        &self,
        changes: &mut BTreeMap<Place, (Change, usize)>,
        sets: &BTreeMap<Tag, Place>,
    ) {
        let mut sealed: Vec<(u64, usize, Tag)> = Vec::new();
        for index in self.indices.iter().copied() {
            let Some(done) = self.op(index).done() else { continue };
            if let Answer::Found(Some(Value { tag, sealed: true })) = done.answer
                && let Some(position) = done.position
            {
                sealed.push((position, index, tag));
            }
        }
        sealed.sort_unstable();
        for (position, index, tag) in sealed {
            let Some(set) = sets.get(&tag).copied().filter(|set| set.0 <= position) else {
                continue;
            };
            let known =
                changes.range(set..=(position, SEALED_BY_THEN)).any(|(_, it)| it.0 == Change::Seal);
            if !known {
                changes.insert((position, SEALED_BY_THEN), (Change::Seal, index));
            }
        }
    }

    /// Rule 2, across all keys.
    fn check_unique_positions(
        &mut self,
        changes: &BTreeMap<Place, (Change, usize)>,
        taken: &mut BTreeMap<u64, (usize, &'h str, Change)>,
    ) {
        for ((at, rank), (change, by)) in changes {
            if *rank != EXACT {
                continue;
            }
            if let Some((other, key, what)) = taken.insert(*at, (*by, self.key, *change)) {
                self.wrong(
                    &[other, *by],
                    format!("position {at} is {change:?} of this key and {what:?} of {key}"),
                );
            }
        }
    }

    /// Checks rules 3 and 4: replays the changes, and checks each read and refusal at its position.
    fn replay(&mut self, changes: &BTreeMap<Place, (Change, usize)>) {
        let mut reads: Vec<(u64, usize)> = Vec::new();
        for index in self.indices.iter().copied() {
            let Some(done) = self.op(index).done() else { continue };
            match (self.op(index).kind, done.answer) {
                // The answer reports when the key was sealed, maybe long ago. No later change may
                // have followed.
                (Kind::Seal, Answer::Accepted) => {
                    reads.extend(
                        done.version
                            .or(done.position)
                            .map(|reported| (reported.max(self.floors[index]), index)),
                    );
                }
                (_, Answer::Found(_) | Answer::Refused) => {
                    reads.extend(done.position.map(|at| (at, index)))
                }
                (_, Answer::Accepted) => {}
            }
        }
        reads.sort_unstable();
        let mut reads = reads.into_iter().peekable();
        let mut state: State = None;
        let mut version = None;
        let mut set_at: BTreeMap<Tag, Place> = BTreeMap::new();
        for (at, (change, by)) in changes {
            while let Some((_, index)) =
                reads.next_if(|(position, _)| (*position, SEALED_BY_THEN) < *at)
            {
                self.check_read(index, state, version);
            }
            self.check_change(*at, *change, *by, state, &mut set_at);
            state = match change {
                Change::Set(tag) => Some(Value::new(*tag)),
                Change::Seal => state.map(|value| Value { sealed: true, ..value }),
            };
            version = Some(*at);
        }
        for (_, index) in reads {
            self.check_read(index, state, version);
        }
    }

    /// Rule 4.
    fn check_read(&mut self, index: usize, state: State, version: Option<Place>) {
        let op = self.op(index);
        let Some(done) = op.done() else { return };
        match (op.kind, done.answer) {
            (_, Answer::Found(found)) if found != state => {
                let cause = format!(
                    "it read {found:?}, but the log has {state:?}, last changed at {version:?}"
                );
                self.wrong(&[index], cause);
            }
            (_, Answer::Found(_)) => {
                if let (Some(reported), Some((at, EXACT))) = (done.version, version)
                    && reported != at
                {
                    self.wrong(
                        &[index],
                        format!("it read version {reported}, but the log has {at}"),
                    );
                }
            }
            (Kind::Swap { expect, .. }, Answer::Refused)
                if state == expect.map(Value::new)
                    && !self.may_follow_unanswered(done.position) =>
            {
                self.wrong(
                    &[index],
                    format!("it was refused, although the expected value was there: {state:?}"),
                );
            }
            (Kind::Seal, Answer::Refused) if state.is_some() => {
                self.wrong(&[index], format!("it was refused, although {state:?} was there"));
            }
            (Kind::Seal, Answer::Accepted) => {
                let reported = done.version.or(done.position).map(|reported| (reported, EXACT));
                if reported != version {
                    self.wrong(
                        &[index],
                        format!(
                            "its answer reports a seal at {reported:?}, but the last change \
                                 is at {version:?}"
                        ),
                    );
                }
            }
            (_, Answer::Refused | Answer::Accepted) => {}
        }
    }

    /// Returns whether a change without an answer may have happened before `position`.
    fn may_follow_unanswered(&self, position: Option<u64>) -> bool {
        let mut changes =
            self.indices.iter().copied().filter(|index| self.op(*index).kind != Kind::Read);
        changes.any(|index| self.op(index).done().is_none() && Some(self.floors[index]) < position)
    }

    /// Rule 3.
    fn check_change(
        &mut self,
        at: Place,
        change: Change,
        by: usize,
        before: State,
        set_at: &mut BTreeMap<Tag, Place>,
    ) {
        match change {
            Change::Set(tag) => {
                if let Some(first) = set_at.insert(tag, at) {
                    self.wrong(
                        &[by],
                        format!("{tag} took effect at {first:?} and again at {at:?}"),
                    );
                }
                match self.writers.get(&tag).copied() {
                    None => self.wrong(&[by], format!("{tag} took effect, but no client wrote it")),
                    Some(writer) => self.check_writer(at, tag, writer, by, before),
                }
            }
            Change::Seal => {
                if self.seal_floor(at).is_none_or(|floor| floor >= at.0) {
                    self.wrong(
                        &[by],
                        format!("it was sealed at {at:?}, before any client requested that"),
                    );
                }
                if before.is_none_or(|value| value.sealed)
                    && !self.may_follow_unanswered(Some(at.0))
                {
                    self.wrong(
                        &[by],
                        format!("it was sealed at {at:?}, where the value was {before:?}"),
                    );
                }
            }
        }
    }

    /// Returns the lowest floor of all seals that may be the one at `at`: those without an answer,
    /// and those with this position in their answer.
    fn seal_floor(&self, at: Place) -> Option<u64> {
        let can_be = |op: &Op| match op.done() {
            None => true,
            Some(done) if done.answer == Answer::Refused => false,
            Some(done) => {
                done.version.or(done.position).is_none_or(|reported| (reported, EXACT) == at)
            }
        };
        let seals = self.indices.iter().copied().filter(|index| self.op(*index).kind == Kind::Seal);
        seals.filter(|index| can_be(self.op(*index))).map(|index| self.floors[index]).min()
    }

    fn check_writer(&mut self, at: Place, tag: Tag, writer: usize, by: usize, before: State) {
        let op = self.op(writer);
        if let Some(done) = op.done() {
            if done.answer == Answer::Refused {
                self.wrong(&[writer, by], format!("{tag} was refused, but it took effect"));
            }
            if done.position.is_some_and(|position| (position, EXACT) != at) {
                let cause = format!(
                    "{tag} was acknowledged at {:?}, but it took effect at {at:?}",
                    done.position
                );
                self.wrong(&[writer, by], cause);
            }
        }
        if at.0 <= self.floors[writer] {
            let floor = self.floors[writer];
            self.wrong(
                &[writer, by],
                format!("{tag} took effect at {at:?}, but it was requested after position {floor}"),
            );
        }
        if let Kind::Swap { expect, .. } = op.kind
            && before != expect.map(Value::new)
        {
            self.wrong(
                &[writer, by],
                format!("{tag} replaced {before:?}, but it expected {expect:?}"),
            );
        }
    }
}

fn last_change(value: Value) -> Change {
    if value.sealed { Change::Seal } else { Change::Set(value.tag) }
}

fn set_tag(change: Change) -> Option<Tag> {
    match change {
        Change::Set(tag) => Some(tag),
        Change::Seal => None,
    }
}

fn writes(op: &Op) -> Option<Tag> {
    match op.kind {
        Kind::Write { tag } | Kind::Swap { tag, .. } => Some(tag),
        Kind::Read | Kind::Seal => None,
    }
}
