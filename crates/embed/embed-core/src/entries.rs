//! What committed entries do to the rows. A running replica applies them, and so does a recovery.

use std::fmt::Display;
use std::panic::{AssertUnwindSafe, catch_unwind};

use bytes::Bytes;
use raftgrid_base::rows::{Change, StoredRows};
use raftgrid_raft_driver::{Committed, Term};

use crate::clock::Stamp;
use crate::codec::{decode, encode};
use crate::limits::{REPLY_BYTES_MAX, TIMERS_FIRED_MAX};
use crate::members;
use crate::overlay::Overlay;
use crate::request::Answer;
use crate::sessions::{self, Header, Seen};
use crate::state::State;
use crate::state_machine::StateMachine;
use crate::timers::Timers;

/// The effect of some entries.
pub struct Applied {
    /// The rows to write.
    pub changes: Vec<Change>,
    /// For each entry, an encoded answer for each payload.
    pub(crate) answers: Vec<Vec<Bytes>>,
    pub(crate) timers: Timers,
}

/// Panics on an error, which ends the process: this replica could no longer have the state of the
/// others.
pub(crate) fn or_stop<T>(action: &str, result: Result<T, impl Display>) -> T {
    result.unwrap_or_else(|cause| {
        panic!("failed to {action}: {cause}; this replica stops, nothing acknowledged is lost")
    })
}

/// Applies entries to `rows`, and writes nothing.
///
/// # Panics
///
/// If the state machine panics, or an entry or a row can't be read. The message names the entry.
pub fn apply_entries<M: StateMachine>(rows: &dyn StoredRows, entries: &[Committed]) -> Applied {
    let mut state = State::new(Overlay::new(rows), 0);
    let answers = entries.iter().map(|entry| apply_entry::<M>(&mut state, entry)).collect();
    let timers = state.timers;
    timers.write(&mut state.rows);
    state.rows.record_gaps(state.index);
    Applied { changes: or_stop("apply a command", state.rows.finish()), answers, timers }
}

fn apply_entry<M: StateMachine>(state: &mut State<'_, M::Value>, entry: &Committed) -> Vec<Bytes> {
    state.index = entry.index;
    let apply = |payload: &Bytes| apply_payload::<M>(state, entry.term, payload).encode();
    let answers = catch_unwind(AssertUnwindSafe(|| entry.payloads.iter().map(apply).collect()));
    let failure = match (answers, state.rows.error()) {
        (Ok(answers), None) => return answers,
        (_, Some(error)) => error.to_string(),
        (Err(panic), None) => {
            let text = panic.downcast_ref::<String>().map(String::as_str);
            text.or(panic.downcast_ref::<&str>().copied()).unwrap_or("it panicked").to_owned()
        }
    };
    panic!(
        "failed to apply entry {}: {failure}; this replica stops, and nothing acknowledged is \
         lost; see \"If apply panics\" in the documentation of StateMachine",
        entry.index
    )
}

fn apply_payload<M: StateMachine>(
    state: &mut State<'_, M::Value>,
    term: Term,
    payload: &[u8],
) -> Answer {
    let (stamp, command) = Stamp::split(payload).expect("each payload has a stamp");
    if stamp.term != term {
        return Answer::retry("the leader has changed");
    }
    state.timers.now_ms = state.timers.now_ms.max(stamp.time_ms);
    for _ in 0..TIMERS_FIRED_MAX {
        let Some(name) = state.timers.take_due(&mut state.rows) else { break };
        M::on_timer(state, &name);
    }
    if command.is_empty() {
        return Answer::Done(Bytes::new());
    }
    let (header, command) = Header::split(command).expect("each command has a header");
    if header.is_registration() {
        members::register(&mut state.rows, command);
        return Answer::Done(Bytes::new());
    }
    match sessions::look_up(&mut state.rows, header) {
        Seen::Forgotten => Answer::Forgotten,
        Seen::Applied(reply) => Answer::Done(reply),
        Seen::Never => {
            let reply = apply_command::<M>(state, command);
            sessions::record(&mut state.rows, header, &reply);
            Answer::Done(reply.into())
        }
    }
}

/// Returns the encoded reply.
fn apply_command<M: StateMachine>(state: &mut State<'_, M::Value>, command: &[u8]) -> Vec<u8> {
    let command = decode(command).unwrap_or_else(|error| {
        panic!("a command can't be read: {error}; does this replica run an older program?")
    });
    let reply = encode(&M::apply(state, command)).ok();
    // No value has an empty encoding, so the caller then gets `Error::Reply`.
    reply.filter(|reply| reply.len() <= REPLY_BYTES_MAX).unwrap_or_default()
}
