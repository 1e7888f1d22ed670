//! Applies committed entries to the state tables, on the driver's apply thread.
//!
//! The crate `state-machine` computes the changes of each entry. They are written in one batch
//! together with the entry's index and term, and then published to the change feed.

use std::cell::Cell;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use protobuf::Message as _;
use raftgrid_base::{BoxError, mutant};
use raftgrid_crashpoint::{Point, reach};
use raftgrid_os::clock::Clock;
use raftgrid_os::pool::Pool;
use raftgrid_proto::v1::MetaRow;
use raftgrid_raft_driver::{
    Committed, ConfState, Index, PeerVersions, Role, Snapshot, StateMachine, Term,
};
use raftgrid_state_machine::{CLUSTER_VERSION, Change, Rows, Table, apply, views};
use raftgrid_store::{Checkpointer, Disk, StateTables, TablesReader};
use slog::{Logger, crit};

use crate::log::change_feed::ChangeFeed;
use crate::log::proposals::{Proposals, encode_replies};
use crate::log::views::{Views, end_of_entry};

thread_local! {
    static ENTRY: Cell<Option<Index>> = const { Cell::new(None) };
}

/// Describes a panic of this thread, with the entry that it applies. Call it from the panic hook:
/// the process ends there, so no caller can add the entry later.
pub fn describe_panic(panic: &dyn std::fmt::Display) -> String {
    match ENTRY.get() {
        Some(index) => format!("failed to apply entry {index}: {panic}"),
        None => panic.to_string(),
    }
}

fn with_entry<T>(index: Index, work: impl FnOnce() -> T) -> T {
    ENTRY.set(Some(index));
    let outcome = work();
    ENTRY.set(None);
    outcome
}

/// The `StateMachine` of the driver.
pub(crate) struct TableStateMachine<D: Disk> {
    tables: StateTables<D>,
    /// The data directory has at least this format.
    format: u64,
    checkpointer: Checkpointer<D>,
    /// Makes snapshots on its own thread, while entries are applied.
    snapshots: Pool,
    change_feed: ChangeFeed,
    clock: Arc<dyn Clock>,
    /// `None` until the replica is assembled.
    proposals: Arc<Mutex<Option<Arc<Proposals>>>>,
    versions: PeerVersions,
    logger: Logger,
}

impl<D: Disk> TableStateMachine<D> {
    pub(crate) fn new(
        tables: StateTables<D>,
        change_feed: ChangeFeed,
        clock: Arc<dyn Clock>,
        snapshots: Pool,
        proposals: Arc<Mutex<Option<Arc<Proposals>>>>,
        versions: PeerVersions,
        logger: Logger,
    ) -> Self {
        let checkpointer = tables.checkpointer();
        Self {
            tables,
            format: 1,
            checkpointer,
            snapshots,
            change_feed,
            clock,
            proposals,
            versions,
            logger,
        }
    }

    /// Panics, which ends the process: the state tables can no longer be trusted to match the log.
    fn stop_replica(&self, what: &str, cause: &dyn std::fmt::Display) -> ! {
        crit!(
            self.logger,
            "state machine failed, stopping the replica";
            "step" => what,
            "cause" => %cause
        );
        panic!("failed to {what}: {cause}; this replica stops, nothing acknowledged is lost");
    }

    /// The format of the data directory follows the cluster version.
    fn raise_format(&mut self, cluster_version: u64) {
        if cluster_version <= self.format {
            return;
        }
        if let Err(error) = self.tables.raise_format(cluster_version) {
            self.stop_replica("raise the format of the data directory", &error);
        }
        self.format = cluster_version;
    }

    fn observe_meta(&self, meta: &MetaRow) {
        self.versions.set_current(meta.cluster_version);
        let proposals = self.proposals.lock().clone();
        let Some(proposals) = proposals else { return };
        let mut time = proposals.cluster_time.lock();
        time.observe(meta.cluster_time_ms, self.clock.monotonic_ms());
    }
}

fn changed_meta(changes: &[Change]) -> Option<MetaRow> {
    let change = changes.iter().rev().find(|change| change.table == Table::Meta)?;
    MetaRow::parse_from_bytes(change.value.as_deref()?).ok()
}

impl<D: Disk> Drop for TableStateMachine<D> {
    /// Flushes the tables, so that fewer entries are applied again at the next start.
    fn drop(&mut self) {
        if let Err(error) = self.tables.flush() {
            slog::warn!(
                self.logger,
                "failed to flush the state tables, the next start replays more of the log";
                "cause" => %error
            );
        }
    }
}

impl<D: Disk> StateMachine for TableStateMachine<D> {
    fn apply(&mut self, entries: &[Committed]) -> Vec<Vec<Bytes>> {
        let mut replies = Vec::with_capacity(entries.len());
        for entry in entries {
            let applied =
                match with_entry(entry.index, || apply(&self.tables, entry.index, &entry.payloads))
                {
                    Ok(applied) => applied,
                    Err(error) => self.stop_replica("apply a committed entry", &error),
                };
            let meta = changed_meta(&applied.changes);
            self.raise_format(meta.as_ref().map_or(0, |meta| meta.cluster_version));
            reach(Point::StateBeforeWrite);
            if let Err(error) =
                self.tables.commit(&applied.changes, (entry.index, entry.term), None)
            {
                self.stop_replica("write the state tables", &error);
            }
            reach(Point::StateWritten);
            if let Some(meta) = &meta {
                self.observe_meta(meta);
            }
            self.change_feed.publish(end_of_entry(entry.index), applied.feed);
            replies
                .push(applied.replies.iter().map(|it| Bytes::from(encode_replies(it))).collect());
        }
        replies
    }

    fn apply_membership(&mut self, index: Index, term: Term, conf: &ConfState, _context: &Bytes) {
        if let Err(error) = self.tables.commit::<u8>(&[], (index, term), Some(conf)) {
            self.stop_replica("write the configuration", &error);
        }
        self.change_feed.publish(end_of_entry(index), Vec::new());
    }

    fn applied(&self) -> (Index, Term) {
        self.tables.applied()
    }

    fn flushed(&self) -> Index {
        match self.tables.flushed() {
            Ok(index) => index,
            Err(error) => self.stop_replica("read the state tables", &error),
        }
    }

    fn is_in_demand(&self) -> bool {
        let leads = |proposals: &Arc<Proposals>| proposals.handle.status().role == Role::Leader;
        self.proposals.lock().as_ref().is_none_or(leads) || self.change_feed.has_readers()
    }

    fn request_flush(&mut self) {
        if let Err(error) = self.tables.request_flush() {
            self.stop_replica("flush the state tables", &error);
        }
    }

    fn restore(&mut self, snapshot: &Snapshot) {
        reach(Point::SnapshotBeforeInstall);
        if let Err(error) = self.tables.restore(snapshot) {
            self.stop_replica("switch to an installed snapshot", &error);
        }
        reach(Point::SnapshotInstalled);
        if mutant::on("request_ids_lost_in_snapshot") {
            let mut lost = Vec::new();
            let _ = self.tables.scan(Table::Request, &[], &[], &mut |key, _| {
                lost.push(Change { table: Table::Request, key: key.to_vec(), value: None });
                true
            });
            let _ = self.tables.commit(&lost, self.tables.applied(), None);
        }
        let version = views::meta(&self.tables).map_or(0, |meta| meta.cluster_version);
        if version > CLUSTER_VERSION {
            let cause = format!(
                "it has cluster version {version}, but this program supports at most \
                 {CLUSTER_VERSION}; upgrade this replica"
            );
            self.stop_replica("use an installed snapshot", &cause);
        }
        self.raise_format(version);
        self.versions.set_current(version);
        self.change_feed.reset(end_of_entry(snapshot.meta.index));
    }

    fn build_snapshot(&mut self, done: Box<dyn FnOnce(Result<Snapshot, BoxError>) + Send>) {
        let Ok(slot) = self.snapshots.slot() else {
            return done(Err("too many snapshots are waiting".into()));
        };
        let checkpointer = self.checkpointer.clone();
        slot.run(Box::new(move || {
            let snapshot = checkpointer.make().map_err(BoxError::from);
            if snapshot.is_ok() {
                reach(Point::SnapshotMade);
            }
            done(snapshot);
        }));
    }
}

/// Gives other threads views of the state tables.
pub(crate) struct TableViews<D: Disk> {
    pub tables: TablesReader<D>,
    pub logger: Logger,
}

impl<D: Disk> Views for TableViews<D> {
    fn view(&self) -> (Arc<dyn Rows + Send + Sync>, u64) {
        let view = self.tables.view();
        match view.applied() {
            Ok((index, _)) => (Arc::new(view), end_of_entry(index)),
            Err(error) => {
                crit!(
                    self.logger,
                    "failed to read the state tables, stopping the replica";
                    "cause" => %error
                );
                eprintln!(
                    "failed to read the state tables: {error}; this replica stops, nothing \
                     acknowledged is lost"
                );
                // A panic would only fail the call that this thread serves.
                std::process::abort();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_panic_names_the_entry_that_its_thread_applies() {
        let describe = || describe_panic(&"a bug");
        assert_eq!(with_entry(77, describe), "failed to apply entry 77: a bug");
        assert_eq!(describe(), "a bug", "after the entry");
        let other_thread = with_entry(78, || std::thread::spawn(describe).join());
        assert_eq!(other_thread.expect("it ends"), "a bug");
    }
}
