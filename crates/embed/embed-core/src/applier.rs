//! Applies committed entries to the state tables, on the driver's apply thread.

use std::marker::PhantomData;
use std::sync::Arc;

use bytes::Bytes;
use raftgrid_base::BoxError;
use raftgrid_base::rows::Change;
use raftgrid_raft_driver::{self as driver, Committed, ConfState, Index, Snapshot, Term};
use raftgrid_store::{Disk, StateTables};
use tokio::sync::watch;

use crate::clock::Clock;
use crate::entries::{apply_entries, or_stop};
use crate::host::Host;
use crate::members::{self, Member};
use crate::overlay::Overlay;
use crate::state_machine::StateMachine;
use crate::tables::STORES;
use crate::timers::Timers;

/// Makes the embedder's state machine one of the driver.
pub struct Applier<M, D: Disk> {
    tables: StateTables<D>,
    host: Arc<dyn Host>,
    clock: Arc<Clock>,
    /// It rises when readers can see the rows.
    pub(crate) applied: watch::Sender<Index>,
    /// The cluster time before which no timer is due.
    pub(crate) next_timer_ms: watch::Sender<u64>,
    machine: PhantomData<fn() -> M>,
}

impl<M: StateMachine, D: Disk> Applier<M, D> {
    pub(crate) fn new(tables: StateTables<D>, host: Arc<dyn Host>, clock: Arc<Clock>) -> Self {
        let applied = watch::Sender::new(tables.applied().0);
        let next_timer_ms = watch::Sender::new(u64::MAX);
        let applier = Self { tables, host, clock, applied, next_timer_ms, machine: PhantomData };
        applier.report_members();
        applier.report_stored_timers();
        applier
    }

    fn report_stored_timers(&self) {
        let rows = Overlay::new(&self.tables);
        let timers = Timers::read(&rows);
        or_stop("read the time", rows.finish());
        self.report_timers(timers);
    }

    fn report_timers(&self, Timers { now_ms, next_ms }: Timers) {
        self.clock.observe(now_ms, self.host.now());
        self.next_timer_ms.send_if_modified(|known| std::mem::replace(known, next_ms) != next_ms);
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
        let applied = apply_entries::<M>(&self.tables, entries);
        self.commit(&applied.changes, (last.index, last.term), None);
        if applied.changes.iter().any(|change| change.table == STORES) {
            self.report_members();
        }
        self.report_timers(applied.timers);
        applied.answers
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
        self.report_stored_timers();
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
