//! A state machine that stores every payload, in order.

use std::sync::Arc;

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use raftgrid_base::BoxError;

use super::disk::{MemoryDisk, MemoryLog, Tables};
use crate::traits::{Committed, StateMachine};
use crate::types::{ConfState, Index, Snapshot, SnapshotMeta, Term};

/// A state machine that replies to a payload with the payload itself.
pub struct MemoryMachine {
    disk: MemoryDisk,
    tables: Arc<Mutex<Tables>>,
}

impl MemoryDisk {
    /// Opens the durable log and tables.
    pub fn open(&self) -> (MemoryLog, MemoryMachine) {
        let (log, tables) = self.recover();
        (log, MemoryMachine::new(self.clone(), tables))
    }
}

impl MemoryMachine {
    pub(super) fn new(disk: MemoryDisk, tables: Tables) -> Self {
        Self { disk, tables: Arc::new(Mutex::new(tables)) }
    }

    pub fn tables(&self) -> MutexGuard<'_, Tables> {
        self.tables.lock()
    }

    /// Returns the state, to inspect it while a runner owns the machine.
    pub fn watch(&self) -> Arc<Mutex<Tables>> {
        Arc::clone(&self.tables)
    }
}

impl StateMachine for MemoryMachine {
    fn apply(&mut self, entries: &[Committed]) -> Vec<Vec<Bytes>> {
        let mut tables = self.tables.lock();
        for entry in entries {
            assert_eq!(entry.index, tables.applied + 1, "entries come in order");
            assert!(entry.term >= tables.term, "terms never fall");
            tables.applied = entry.index;
            tables.term = entry.term;
            tables
                .payloads
                .extend(entry.payloads.iter().map(|payload| (entry.index, payload.clone())));
        }
        entries.iter().map(|entry| entry.payloads.clone()).collect()
    }

    fn apply_membership(&mut self, index: Index, term: Term, conf: &ConfState, context: &Bytes) {
        let mut tables = self.tables.lock();
        assert_eq!(index, tables.applied + 1, "entries come in order");
        tables.applied = index;
        tables.term = term;
        tables.conf = conf.clone();
        tables.contexts.push((index, context.clone()));
    }

    fn applied(&self) -> (Index, Term) {
        let tables = self.tables.lock();
        (tables.applied, tables.term)
    }

    fn flushed(&self) -> Index {
        self.disk.lock().flushed.applied
    }

    fn request_flush(&mut self) {
        let tables = self.tables.lock().clone();
        self.disk.lock().flushed = tables;
    }

    fn restore(&mut self, snapshot: &Snapshot) {
        let mut disk = self.disk.lock();
        let staged = disk
            .checkpoints
            .get(&snapshot.name)
            .expect("a snapshot is staged before its install")
            .clone();
        disk.flushed = staged.clone();
        *self.tables.lock() = staged;
    }

    fn build_snapshot(&mut self, done: Box<dyn FnOnce(Result<Snapshot, BoxError>) + Send>) {
        let tables = self.tables.lock().clone();
        let meta =
            SnapshotMeta { index: tables.applied, term: tables.term, conf: tables.conf.clone() };
        let mut disk = self.disk.lock();
        disk.names += 1;
        let name = format!("checkpoint-{}-{}", meta.index, disk.names);
        disk.flushed = tables.clone();
        disk.checkpoints.insert(name.clone(), tables);
        let snapshot = Snapshot { meta, name };
        disk.newest = Some(snapshot.clone());
        drop(disk);
        done(Ok(snapshot));
    }
}
