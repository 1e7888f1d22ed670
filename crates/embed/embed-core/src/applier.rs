//! Applies committed entries to the state tables, on the driver's apply thread.

use std::fmt::Display;
use std::marker::PhantomData;
use std::sync::Arc;

use bytes::Bytes;
use raftgrid_base::BoxError;
use raftgrid_base::rows::Change;
use raftgrid_raft_driver::{self as driver, Committed, ConfState, Index, Snapshot, Term};
use raftgrid_store::{Disk, StateTables};
use tokio::sync::watch;

use crate::codec::{decode, encode};
use crate::host::Host;
use crate::limits::REPLY_BYTES_MAX;
use crate::members::{self, Member};
use crate::overlay::Overlay;
use crate::request::Answer;
use crate::sessions::{self, Header, Seen};
use crate::state::State;
use crate::state_machine::StateMachine;

/// Makes the embedder's state machine one of the driver.
pub struct Applier<M, D: Disk> {
    tables: StateTables<D>,
    host: Arc<dyn Host>,
    applied: watch::Sender<Index>,
    machine: PhantomData<fn() -> M>,
}

/// Panics on an error, which ends the process: this replica could no longer have the state of the
/// others.
fn or_stop<T>(action: &str, result: Result<T, impl Display>) -> T {
    result.unwrap_or_else(|cause| {
        panic!("failed to {action}: {cause}; this replica stops, nothing acknowledged is lost")
    })
}

impl<M: StateMachine, D: Disk> Applier<M, D> {
    /// Also returns the applied index, which rises when readers can see the rows.
    pub(crate) fn new(
        tables: StateTables<D>,
        host: Arc<dyn Host>,
    ) -> (Self, watch::Receiver<Index>) {
        let (applied, receiver) = watch::channel(tables.applied().0);
        let applier = Self { tables, host, applied, machine: PhantomData };
        applier.report_members();
        (applier, receiver)
    }

    fn apply_command(state: &mut State<'_, M::Value>, payload: &[u8]) -> Answer {
        if payload == sessions::OPEN {
            return Answer::Done(Bytes::new());
        }
        let (header, command) =
            or_stop("read a command", Header::split(payload).ok_or("it has no header"));
        match sessions::look_up(&mut state.rows, header) {
            Seen::Forgotten => Answer::Forgotten,
            Seen::Applied(reply) => Answer::Done(reply),
            Seen::Never => {
                let command = or_stop(
                    "read a command; does this replica run an older program?",
                    decode(command),
                );
                let reply = encode(&M::apply(state, command))
                    .ok()
                    .filter(|reply| reply.len() <= REPLY_BYTES_MAX);
                // No value has an empty encoding, so the caller then gets `Error::Reply`.
                let reply = reply.unwrap_or_default();
                sessions::record(&mut state.rows, header, &reply);
                Answer::Done(reply.into())
            }
        }
    }

    fn commit(&mut self, changes: &[Change], position: (Index, Term), conf: Option<&ConfState>) {
        or_stop("write the state", self.tables.commit(changes, position, conf));
        self.applied.send_replace(position.0);
    }

    fn report_members(&self) {
        let rows = Overlay::new(&self.tables);
        for id in self.tables.conf().into_iter().flat_map(members::ids) {
            if let Some(Member::Added(address)) = members::get(&rows, id) {
                self.host.set_address(id, address);
            }
            if let Some(store) = members::store(&rows, id) {
                or_stop("record the data directory of a replica", self.host.set_store(id, store));
            }
        }
        or_stop("read the members", rows.finish());
    }
}

impl<M: StateMachine, D: Disk> driver::StateMachine for Applier<M, D> {
    fn apply(&mut self, entries: &[Committed]) -> Vec<Vec<Bytes>> {
        let Some(last) = entries.last() else { return Vec::new() };
        let mut state = State::new(Overlay::new(&self.tables), 0);
        let apply_entry = |entry: &Committed| {
            state.index = entry.index;
            entry
                .payloads
                .iter()
                .map(|payload| Self::apply_command(&mut state, payload).encode())
                .collect()
        };
        let answers = entries.iter().map(apply_entry).collect();
        let changes = or_stop("apply a command", state.rows.finish());
        self.commit(&changes, (last.index, last.term), None);
        answers
    }

    fn apply_membership(&mut self, index: Index, term: Term, conf: &ConfState, context: &Bytes) {
        let mut rows = Overlay::new(&self.tables);
        members::change(&mut rows, self.tables.conf().unwrap_or(conf), conf, context);
        let changes = or_stop("change the members", rows.finish());
        self.commit(&changes, (index, term), Some(conf));
        self.report_members();
    }

    fn applied(&self) -> (Index, Term) {
        self.tables.applied()
    }

    fn flushed(&self) -> Index {
        or_stop("read the state", self.tables.flushed())
    }

    fn request_flush(&mut self) {
        or_stop("flush the state", self.tables.request_flush());
    }

    fn restore(&mut self, snapshot: &Snapshot) {
        or_stop("install a snapshot", self.tables.restore(snapshot));
        self.report_members();
        self.applied.send_replace(snapshot.meta.index);
    }

    fn build_snapshot(&mut self, done: Box<dyn FnOnce(Result<Snapshot, BoxError>) + Send>) {
        let checkpointer = self.tables.checkpointer();
        self.host
            .run_in_background(Box::new(move || done(checkpointer.make().map_err(BoxError::from))));
    }
}

impl<M, D: Disk> Drop for Applier<M, D> {
    fn drop(&mut self) {
        // If this fails, the next start applies more entries again.
        let _ = self.tables.flush();
    }
}
