//! Three replicas in one process: real drivers and RocksDB logs, an empty state machine, and
//! channels as transport.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use raftgrid_raft_driver::{
    BoxError, Committed, ConfState, Config, DurableWatermark, Index, InitialState, LogBatch,
    LogError, LogStore, Message, NodeId, Observer, RaftHandle, Role, Runner, Snapshot,
    StateMachine, Status, Syncer, Term, Transport,
};

use crate::bootstrapped;

/// Does nothing, because only replication is measured. It reports every entry as durable, so that
/// the log is compacted as it grows.
struct EmptyStateMachine {
    applied: (Index, Term),
}

impl StateMachine for EmptyStateMachine {
    fn apply(&mut self, entries: &[Committed]) -> Vec<Vec<Bytes>> {
        if let Some(last) = entries.last() {
            self.applied = (last.index, last.term);
        }
        entries.iter().map(|entry| vec![Bytes::new(); entry.payloads.len()]).collect()
    }
    fn apply_membership(&mut self, index: Index, term: Term, _conf: &ConfState, _context: &Bytes) {
        self.applied = (index, term);
    }
    fn applied(&self) -> (Index, Term) {
        self.applied
    }
    fn flushed(&self) -> Index {
        self.applied.0
    }
    fn request_flush(&mut self) {}
    fn restore(&mut self, _snapshot: &Snapshot) {
        unreachable!("no replica lags behind the log in this benchmark");
    }
    fn build_snapshot(&mut self, done: Box<dyn FnOnce(Result<Snapshot, BoxError>) + Send>) {
        done(Err("a benchmark makes no snapshots".into()));
    }
}

/// Counts the fsyncs of a log.
struct CountingLog<L> {
    log: L,
    syncs: Arc<AtomicU64>,
}

impl<L: LogStore> LogStore for CountingLog<L> {
    type Reader = L::Reader;
    type Syncer = CountingLog<L::Syncer>;

    fn initial_state(&self) -> InitialState {
        self.log.initial_state()
    }
    fn write(&mut self, batch: LogBatch) -> Result<(), LogError> {
        self.log.write(batch)
    }
    fn compact(&mut self, index: Index) -> Result<(), LogError> {
        self.log.compact(index)
    }
    fn reader(&self) -> L::Reader {
        self.log.reader()
    }
    fn syncer(&self) -> CountingLog<L::Syncer> {
        CountingLog { log: self.log.syncer(), syncs: self.syncs.clone() }
    }
}

impl<S: Syncer> Syncer for CountingLog<S> {
    fn sync(&mut self, mark: DurableWatermark) -> Result<(), LogError> {
        self.syncs.fetch_add(1, Ordering::Relaxed);
        self.log.sync(mark)
    }
}

#[derive(Clone, Default)]
struct Channels(Arc<Mutex<BTreeMap<NodeId, RaftHandle>>>);

impl Transport for Channels {
    fn send(&mut self, messages: Vec<Message>) {
        let handles = self.0.lock();
        for message in messages {
            if let Some(handle) = handles.get(&message.to) {
                handle.step(message);
            }
        }
    }
}

impl Observer for Channels {
    fn changed(&mut self, _status: &Status) {}
}

/// The replicas. Dropping this value stops them.
pub struct Group {
    channels: Channels,
    runners: Vec<Runner>,
    syncs: Arc<AtomicU64>,
}

impl Group {
    /// Starts three replicas with stores below `dir`, and waits for a leader.
    pub fn start(dir: &Path) -> Self {
        let channels = Channels::default();
        let syncs = Arc::<AtomicU64>::default();
        let bootstrap_members = [1, 2, 3];
        let mut runners = Vec::new();
        for node in bootstrap_members {
            let booted = bootstrapped(&dir.join(node.to_string()), node, &bootstrap_members);
            let machine = EmptyStateMachine { applied: booted.tables.applied() };
            let config = Config {
                tick_ms: 10,
                election_timeout_ms: 1_000,
                snapshot_interval_ms: 0,
                client_inbox_max: 1 << 16,
                ..Config::new(node)
            };
            let log = CountingLog { log: booted.log, syncs: syncs.clone() };
            let logger = raftgrid_telemetry::silent();
            let started =
                Runner::start(config, log, machine, channels.clone(), channels.clone(), logger);
            let (handle, runner) = started.expect("the replica starts");
            channels.0.lock().insert(node, handle);
            runners.push(runner);
        }
        let group = Self { channels, runners, syncs };
        group.leader();
        group
    }

    /// Waits until there is a leader, and returns its handle.
    pub fn leader(&self) -> RaftHandle {
        loop {
            let all = self.channels.0.lock().clone();
            if let Some(leader) =
                all.into_values().find(|handle| handle.status().role == Role::Leader)
            {
                return leader;
            }
            std::thread::park_timeout(Duration::from_millis(10));
        }
    }

    /// Returns the number of fsyncs of all logs so far.
    pub fn syncs(&self) -> u64 {
        self.syncs.load(Ordering::Relaxed)
    }
}

impl Drop for Group {
    fn drop(&mut self) {
        self.runners.drain(..).for_each(Runner::stop);
    }
}
