//! A replicated counter on RocksDB, with three replicas in one process. Each run continues with the
//! last value.
//!
//! `cargo run --release -p raftgrid-store-rocks --example durable_counter` creates the folder
//! `counter-data`.

use std::{collections::BTreeMap, path::Path, sync::Arc, sync::mpsc};

use bytes::Bytes;
use parking_lot::Mutex;
use raftgrid_raft_driver::*;
use raftgrid_state_machine::{Change, Rows, Table};
use raftgrid_store::{BootMode::Bootstrap, StateTables, Store};
use raftgrid_store_rocks::RocksDisk;

/// The value is a row of the tables, in one batch with the applied index. `expect` ends the process
/// if the tables fail.
struct Counter(StateTables<RocksDisk>);

impl StateMachine for Counter {
    fn apply(&mut self, entries: &[Committed]) -> Vec<Vec<Bytes>> {
        let old = self.0.get(Table::Meta, b"counter").expect("the tables can be read");
        let mut value = old.map_or(0, |row| i64::from_be_bytes(row[..].try_into().expect("eight bytes")));
        let mut add = |payload: &Bytes| {
            value = value.wrapping_add(payload[..].try_into().map_or(0, i64::from_be_bytes));
            Bytes::copy_from_slice(&value.to_be_bytes())
        };
        let replies = entries.iter().map(|entry| entry.payloads.iter().map(&mut add).collect()).collect();
        let last = entries.last().expect("there is one at least");
        let row = Change { table: Table::Meta, key: b"counter".to_vec(), value: Some(value.to_be_bytes().to_vec()) };
        self.0.commit(&[row], (last.index, last.term), None).expect("the tables can be written");
        replies
    }
    fn apply_membership(&mut self, index: Index, term: Term, conf: &ConfState, _context: &Bytes) {
        self.0.commit(&[], (index, term), Some(conf)).expect("the tables can be written");
    }
    fn applied(&self) -> (Index, Term) {
        self.0.applied()
    }
    fn flushed(&self) -> Index {
        self.0.flushed().expect("the tables can be read")
    }
    fn request_flush(&mut self) {
        self.0.request_flush().expect("the tables can be flushed");
    }
    fn restore(&mut self, snapshot: &Snapshot) {
        self.0.restore(snapshot).expect("a staged snapshot can be opened");
    }
    fn build_snapshot(&mut self, done: Box<dyn FnOnce(Result<Snapshot, BoxError>) + Send>) {
        done(self.0.checkpointer().make().map_err(BoxError::from));
    }
}

#[derive(Clone, Default)]
struct Network(Arc<Mutex<BTreeMap<NodeId, RaftHandle>>>);

impl Transport for Network {
    fn send(&mut self, messages: Vec<Message>) {
        let all = self.0.lock();
        for message in messages {
            if let Some(peer) = all.get(&message.to) {
                peer.step(message);
            }
        }
    }
}

impl Observer for Network {
    fn changed(&mut self, _status: &Status) {}
}

/// Adds `steps` one after another on three replicas with data in `dir`. Returns the final value.
pub fn run(dir: &Path, steps: &[i64]) -> Result<i64, Box<dyn std::error::Error>> {
    let (nodes, network, mut runners) = ([1, 2, 3], Network::default(), Vec::new());
    for node in nodes {
        let mode = Bootstrap { cluster_id: "counter".to_owned(), node_id: node, bootstrap_members: nodes.to_vec() };
        let booted = Store::open(RocksDisk::new(), &dir.join(node.to_string()), mode)?;
        let (counter, logger) = (Counter(booted.tables), slog::Logger::root(slog::Discard, slog::o!()));
        let (log, (transport, observer)) = (booted.log, (network.clone(), network.clone()));
        let (handle, runner) = Runner::start(Config::new(node), log, counter, transport, observer, logger)?;
        network.0.lock().insert(node, handle);
        runners.push(runner);
    }
    let value = steps.iter().try_fold(0, |_, step| add(&network, *step));
    runners.into_iter().for_each(Runner::stop);
    Ok(value?)
}

/// Adds `step` through the current leader and returns the new value. Does not retry after an
/// unknown outcome, because the step may have been added.
fn add(network: &Network, step: i64) -> Result<i64, ProposeError> {
    loop {
        let all = network.0.lock().clone();
        for handle in all.values() {
            let (sender, outcome) = mpsc::channel();
            handle.propose(step.to_be_bytes().to_vec().into(), Box::new(move |outcome| drop(sender.send(outcome))));
            match outcome.recv().unwrap_or(Err(ProposeError::Stopped)) {
                Ok(done) => return Ok(i64::from_be_bytes(done.reply[..].try_into().expect("eight bytes"))),
                Err(ProposeError::NotLeader { .. } | ProposeError::Busy | ProposeError::Superseded) => {}
                Err(other) => return Err(other),
            }
        }
        std::thread::sleep(std::time::Duration::from_millis(10));
    }
}

fn main() -> Result<(), Box<dyn std::error::Error>> {
    run(Path::new("counter-data"), &[1, 2, 3]).map(|value| println!("the counter is at {value}"))
}
