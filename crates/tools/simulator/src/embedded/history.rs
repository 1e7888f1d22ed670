//! Checks what the replicas apply and what the clients are told.
//!
//! The log gives all commands one order. The calls are linearizable if each reply is that of its
//! place in this order, and no call has its place before that of a call that ended earlier.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::marker::PhantomData;
use std::time::Duration;

use raftgrid_embed_core::{State, StateMachine};
use raftgrid_raft_driver::Index;

use super::Simulated;
use crate::check::violation::Violation;

/// One call of `StateMachine::apply`.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Application {
    index: Index,
    time: Duration,
    number: u64,
    command: String,
    reply: String,
}

thread_local! {
    /// The applications of the current step. A state machine has no fields that could hold them.
    static APPLICATIONS: RefCell<Vec<Application>> = const { RefCell::new(Vec::new()) };
}

/// The embedder's state machine, with a number in each command.
pub(super) struct Numbered<M>(PhantomData<M>);

impl<M: Simulated> StateMachine for Numbered<M> {
    type Command = (u64, M::Command);
    type Reply = M::Reply;
    type Value = M::Value;

    fn apply(state: &mut State<'_, M::Value>, (number, command): Self::Command) -> M::Reply {
        let text = format!("{command:?}");
        let reply = M::apply(state, command);
        let application = Application {
            index: state.index(),
            time: state.time(),
            number,
            command: text,
            reply: format!("{reply:?}"),
        };
        APPLICATIONS.with_borrow_mut(|all| all.push(application));
        reply
    }

    fn on_timer(state: &mut State<'_, M::Value>, name: &str) {
        M::on_timer(state, name);
    }
}

/// Cluster time has whole milliseconds.
const ROUNDING_US: i64 = 1_000;
const NOT_DETERMINISTIC: &str =
    "does `apply` use a clock, a random number, a global variable or a HashMap?";

#[derive(Default)]
pub(super) struct History {
    /// The first application of each command, by its number.
    commands: BTreeMap<u64, Application>,
    /// The state at each index at which a replica showed it.
    states: BTreeMap<Index, String>,
    /// When each call began, in microseconds.
    began_us: BTreeMap<u64, u64>,
    /// The most that cluster time was behind the start of a command's call, in microseconds.
    lag_us: i64,
    /// The highest index of a call that has ended.
    pub(super) acknowledged: Index,
}

impl History {
    /// Drops the applications of a step in which the disk failed. They may have read wrong values.
    pub(super) fn discard_applications() {
        APPLICATIONS.take();
    }

    pub(super) fn note_call(&mut self, number: u64, now_us: u64) {
        self.began_us.insert(number, now_us);
    }

    /// Cluster time never makes up a lag. Otherwise a timer could fire early.
    fn check_time(&mut self, first: &Application, now_us: u64) -> Result<(), Violation> {
        let time_us = first.time.as_micros() as i64;
        let made_up_us = self.lag_us - (now_us as i64 - time_us);
        if made_up_us > ROUNDING_US {
            return Err(Violation(format!("cluster time has gained {made_up_us} µs at {first:?}")));
        }
        let began_us = self.began_us.get(&first.number).copied().unwrap_or(0);
        self.lag_us = self.lag_us.max(began_us as i64 - time_us);
        Ok(())
    }

    /// Checks the applications of the current step.
    pub(super) fn check_applications(&mut self, now_us: u64) -> Result<(), Violation> {
        for now in APPLICATIONS.take() {
            if !self.commands.contains_key(&now.number) {
                self.check_time(&now, now_us)?;
            }
            let first = self.commands.entry(now.number).or_insert_with(|| now.clone());
            let command = &now.command;
            if first.index != now.index {
                return Err(Violation(format!(
                    "{command} was applied twice, at {} and {}",
                    first.index, now.index
                )));
            }
            if *first != now {
                let one = &first.reply;
                let other = &now.reply;
                return Err(Violation(format!(
                    "{command} got the replies {one} and {other}; {NOT_DETERMINISTIC}"
                )));
            }
        }
        Ok(())
    }

    pub(super) fn check_state(&mut self, index: Index, state: String) -> Result<(), Violation> {
        let first = self.states.entry(index).or_insert_with(|| state.clone());
        if *first != state {
            return Err(Violation(format!(
                "at {index}, the state is {first} and {state}; {NOT_DETERMINISTIC}"
            )));
        }
        Ok(())
    }

    /// `before` was `acknowledged` when the call began.
    pub(super) fn check_reply(
        &mut self,
        number: u64,
        before: Index,
        reply: &str,
    ) -> Result<(), Violation> {
        let Some(applied) = self.commands.get(&number) else {
            return Err(Violation(format!(
                "command {number} got the reply {reply}, but was never applied"
            )));
        };
        if applied.reply != reply || applied.index <= before {
            return Err(Violation(format!(
                "a call after index {before} got the reply {reply} for {applied:?}"
            )));
        }
        self.acknowledged = self.acknowledged.max(applied.index);
        Ok(())
    }

    /// `before` was `acknowledged` when the read began.
    pub(super) fn check_read(&mut self, before: Index, seen: Index) -> Result<(), Violation> {
        if seen < before {
            return Err(Violation(format!(
                "a read saw index {seen}, but {before} was acknowledged before"
            )));
        }
        self.acknowledged = self.acknowledged.max(seen);
        Ok(())
    }
}
