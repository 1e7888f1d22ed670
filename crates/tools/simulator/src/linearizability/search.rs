//! Checks linearizability by search. The algorithm is that of J. Wing and C. Gong, "Testing and
//! verifying concurrent objects" (JPDC 1993), with the memoization of G. Lowe, "Testing for
//! linearizability" (2017). It checks each key separately. That is sufficient because
//! linearizability is a local property (Herlihy and Wing, 1990).
//!
//! The search places the operations one after another. An operation can be next if all operations
//! that returned before its invocation are already placed. The search never tries the same
//! configuration (the set of placed operations and the state) twice.
//!
//! An operation without an answer never returns, so no other operation has to wait for it. The
//! search succeeds as soon as all answered operations are placed.

use std::collections::BTreeSet;

use crate::linearizability::Anomaly;
use crate::linearizability::history::{Answer, Done, History, Kind, Op, Outcome, Tag, Time};
use crate::linearizability::limits::{NAMED_OPS_MAX, SEARCH_STEPS_MAX};
use crate::linearizability::model::{State, step};

/// The result for one key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The key is linearizable in this order. The list has the operations' indices in the history,
    /// without those that never took effect.
    Linearizable(Vec<usize>),
    /// No order explains the answers.
    Impossible(Anomaly),
    /// The search gave up after this many steps.
    Undecided(u64),
}

/// The results for all keys.
#[derive(Clone, Debug, Default)]
pub struct SearchReport {
    /// Number of keys that were searched.
    pub keys: usize,
    /// The keys that aren't linearizable.
    pub violations: Vec<Anomaly>,
    /// The keys for which the search gave up. They count neither as correct nor as violations.
    pub undecided: Vec<String>,
    /// Steps of all searches.
    pub steps: u64,
}

impl SearchReport {
    /// Returns whether all keys are linearizable.
    pub fn ok(&self) -> bool {
        self.violations.is_empty() && self.undecided.is_empty()
    }
}

/// Checks all keys of a history.
pub fn search(history: &History) -> SearchReport {
    let mut out = SearchReport::default();
    for (key, indices) in history.by_key() {
        let (verdict, steps) = search_key(history, key, &indices, SEARCH_STEPS_MAX);
        out.keys += 1;
        out.steps += steps;
        match verdict {
            Verdict::Linearizable(_) => {}
            Verdict::Impossible(violation) => out.violations.push(violation),
            Verdict::Undecided(_) => out.undecided.push(key.to_owned()),
        }
    }
    out
}

/// Checks one key. `places` are the indices of its operations. Also returns the number of steps.
pub fn search_key(
    history: &History,
    key: &str,
    indices: &[usize],
    steps_max: u64,
) -> (Verdict, u64) {
    let all: Vec<(usize, &Op)> =
        indices.iter().filter_map(|index| history.ops.get(*index).map(|op| (*index, op))).collect();
    let seen = seen_tags(&all);
    // An unanswered read neither changed nor reported anything.
    let counts = |op: &Op| op.kind != Kind::Read || op.done().is_some();
    let mut ops: Vec<(usize, &Op)> = all.into_iter().filter(|(_, op)| counts(op)).collect();
    ops.sort_by_key(|(index, op)| (op.invoked, *index));
    let mut run = Run::new(&ops, &seen);
    let verdict = match run.explore(steps_max) {
        Some(true) => Verdict::Linearizable(run.order().map(|at| ops[at].0).collect()),
        Some(false) => {
            // Report the answers that the longest partial order couldn't explain.
            let stuck = run.stuck.iter().take(NAMED_OPS_MAX).map(|at| ops[*at].0).collect();
            let cause = format!(
                "no order of its {} operations explains all answers; the best one explains {} \
                 of {}",
                ops.len(),
                run.best,
                run.answered
            );
            Verdict::Impossible(Anomaly { key: key.to_owned(), ops: stuck, cause })
        }
        None => Verdict::Undecided(run.steps),
    };
    (verdict, run.steps)
}

/// Replaces the tags that no operation saw.
const UNSEEN: Tag = Tag::MAX;

/// Returns the tags that an answer contains or a swap expects.
fn seen_tags(ops: &[(usize, &Op)]) -> BTreeSet<Tag> {
    let named = |(_, op): &(usize, &Op)| match (op.kind, op.done().map(|done| done.answer)) {
        (Kind::Swap { expect, .. }, _) => expect,
        (_, Some(Answer::Found(found))) => found.map(|value| value.tag),
        (Kind::Write { .. } | Kind::Read | Kind::Seal, _) => None,
    };
    ops.iter().filter_map(named).collect()
}

/// Returns the operation's kind, with `UNSEEN` as the tag if the operation got no answer and its
/// value was never seen. This makes such operations equal to each other.
fn normalize(op: &Op, seen: &BTreeSet<Tag>) -> Kind {
    let normalize =
        |tag: Tag| if op.done().is_some() || seen.contains(&tag) { tag } else { UNSEEN };
    match op.kind {
        Kind::Write { tag } => Kind::Write { tag: normalize(tag) },
        Kind::Swap { expect, tag } => Kind::Swap { expect, tag: normalize(tag) },
        Kind::Read | Kind::Seal => op.kind,
    }
}

/// Returns, for each unanswered operation, the previous one of the same kind. The search places
/// them in this order, because equal operations are interchangeable.
fn twins(ops: &[(usize, &Op)], kinds: &[Kind]) -> Vec<Option<usize>> {
    let mut newest: Vec<(Kind, usize)> = Vec::new();
    let twin = |at: usize| {
        if ops[at].1.done().is_some() {
            return None;
        }
        match newest.iter_mut().find(|(kind, _)| *kind == kinds[at]) {
            Some((_, before)) => Some(std::mem::replace(before, at)),
            None => {
                newest.push((kinds[at], at));
                None
            }
        }
    };
    (0..ops.len()).map(twin).collect()
}

/// The call or the return of an operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Event {
    /// At the same time, calls sort before returns, so that operations that touch count as
    /// overlapping.
    Call(usize),
    Return(usize),
}

/// A set of operations, with one bit for each.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Bits(Vec<u64>);

impl Bits {
    fn set(&mut self, at: usize) {
        self.0[at / 64] |= 1 << (at % 64);
    }

    fn has(&self, at: usize) -> bool {
        self.0[at / 64] & (1 << (at % 64)) != 0
    }

    fn clear(&mut self, at: usize) {
        self.0[at / 64] &= !(1 << (at % 64));
    }
}

/// A doubly linked list of events. Node 0 is the head, and event i is node i + 1.
struct Links {
    next: Vec<usize>,
    previous: Vec<usize>,
}

impl Links {
    fn new(events: usize) -> Self {
        Self {
            next: (1..=events + 1).collect(),
            previous: (0..=events + 1).map(|at| at.saturating_sub(1)).collect(),
        }
    }

    fn lift(&mut self, node: usize) {
        let before = self.previous[node];
        let after = self.next[node];
        self.next[before] = after;
        self.previous[after] = before;
    }

    fn put_back(&mut self, node: usize) {
        let before = self.previous[node];
        let after = self.next[node];
        self.next[before] = node;
        self.previous[after] = node;
    }
}

struct Run<'a> {
    ops: &'a [(usize, &'a Op)],
    kinds: Vec<Kind>,
    twins: Vec<Option<usize>>,
    events: Vec<Event>,
    /// The list node of each operation's return. `None`: it has no answer.
    return_node: Vec<Option<usize>>,
    links: Links,
    /// The placed operations: call node, operation and the state before it.
    done: Vec<(usize, usize, State)>,
    bits: Bits,
    tried: BTreeSet<(Bits, State)>,
    /// Number of answered operations, and how many of them aren't placed yet.
    answered: usize,
    waiting: usize,
    best: usize,
    stuck: Vec<usize>,
    steps: u64,
}

impl<'a> Run<'a> {
    fn new(ops: &'a [(usize, &'a Op)], seen: &BTreeSet<Tag>) -> Self {
        let mut timed: Vec<(Time, Event)> = Vec::new();
        for (at, (_, op)) in ops.iter().enumerate() {
            timed.push((op.invoked, Event::Call(at)));
            if let Outcome::Done(done) = &op.outcome {
                timed.push((done.at.max(op.invoked), Event::Return(at)));
            }
        }
        timed.sort();
        let events: Vec<Event> = timed.into_iter().map(|(_, event)| event).collect();
        let mut return_node = vec![None; ops.len()];
        for (index, event) in events.iter().enumerate() {
            if let Event::Return(at) = event {
                return_node[*at] = Some(index + 1);
            }
        }
        let answered = return_node.iter().flatten().count();
        let kinds: Vec<Kind> = ops.iter().map(|(_, op)| normalize(op, seen)).collect();
        Self {
            twins: twins(ops, &kinds),
            kinds,
            links: Links::new(events.len()),
            bits: Bits(vec![0; ops.len().div_ceil(64)]),
            ops,
            events,
            return_node,
            done: Vec::new(),
            tried: BTreeSet::new(),
            answered,
            waiting: answered,
            best: 0,
            stuck: Vec::new(),
            steps: 0,
        }
    }

    fn order(&self) -> impl Iterator<Item = usize> + '_ {
        self.done.iter().map(|(_, at, _)| *at)
    }

    /// Returns whether the history is linearizable, or `None` if the search gave up.
    fn explore(&mut self, steps_max: u64) -> Option<bool> {
        let mut state: State = None;
        let mut node = self.links.next[0];
        // Try answered operations first, because all of them must be placed.
        let mut unanswered = false;
        while self.waiting > 0 {
            self.steps += 1;
            if self.steps > steps_max {
                return None;
            }
            // After the last return there are only calls of unanswered operations. So the end of
            // the list is a dead end, like a return.
            match self.events.get(node - 1).copied() {
                Some(Event::Call(at)) if self.return_node[at].is_none() != unanswered => {
                    node = self.links.next[node]
                }
                Some(Event::Call(at)) => match self.next_state(at, state) {
                    Some(after) if self.take(node, at, state, after) => {
                        state = after;
                        node = self.links.next[0];
                        unanswered = false;
                    }
                    _ => node = self.links.next[node],
                },
                Some(Event::Return(_)) | None if !unanswered => {
                    node = self.links.next[0];
                    unanswered = true;
                }
                Some(Event::Return(_)) | None => {
                    self.note_stuck();
                    let Some((call, at, before)) = self.done.pop() else { return Some(false) };
                    self.undo(call, at);
                    state = before;
                    node = self.links.next[call];
                    unanswered = self.return_node[at].is_none();
                }
            }
        }
        Some(true)
    }

    fn next_state(&self, at: usize, state: State) -> Option<State> {
        if self.twins[at].is_some_and(|twin| !self.bits.has(twin)) {
            return None;
        }
        let answer = self.ops[at].1.done().map(|Done { answer, .. }| *answer);
        // An unanswered operation that changes nothing needs no place.
        step(state, self.kinds[at], answer).filter(|after| answer.is_some() || *after != state)
    }

    /// Places an operation. Returns false if the resulting configuration was tried before.
    fn take(&mut self, node: usize, at: usize, before: State, after: State) -> bool {
        self.bits.set(at);
        if !self.tried.insert((self.bits.clone(), after)) {
            self.bits.clear(at);
            return false;
        }
        self.done.push((node, at, before));
        self.links.lift(node);
        if let Some(back) = self.return_node[at] {
            self.links.lift(back);
            self.waiting -= 1;
        }
        true
    }

    fn undo(&mut self, node: usize, at: usize) {
        self.bits.clear(at);
        if let Some(back) = self.return_node[at] {
            self.links.put_back(back);
            self.waiting += 1;
        }
        self.links.put_back(node);
    }

    fn note_stuck(&mut self) {
        let explained = self.answered - self.waiting;
        if self.stuck.is_empty() || explained > self.best {
            self.best = explained;
            let mut waiting = Vec::new();
            let mut node = self.links.next[0];
            while let Some(event) = self.events.get(node - 1) {
                if let Event::Return(at) = event {
                    waiting.push(*at);
                }
                node = self.links.next[node];
            }
            self.stuck = waiting;
        }
    }
}
