//! A replicated counter: three replicas in one process, in memory. This is all that an embedding
//! program must implement. The counter continues when its leader stops.
//!
//! `cargo run --release -p raftgrid-raft-driver --example counter`

use std::{collections::BTreeMap, sync::Arc, sync::mpsc};

use bytes::Bytes;
use parking_lot::Mutex;
use raftgrid_raft_driver::testing::MemoryDisk;
use raftgrid_raft_driver::*;

/// The replicated state. All replicas apply the same payloads in the same order, so they have the
/// same value.
struct Counter {
    value: i64,
    applied: (Index, Term),
}

impl StateMachine for Counter {
    fn apply(&mut self, entries: &[Committed]) -> Vec<Vec<Bytes>> {
        self.applied = entries.last().map_or(self.applied, |last| (last.index, last.term));
        let mut add = |payload: &Bytes| {
            // An invalid payload adds nothing, on every replica alike. A panic here would end all
            // replicas.
            self.value =
                self.value.wrapping_add(payload[..].try_into().map_or(0, i64::from_be_bytes));
            Bytes::copy_from_slice(&self.value.to_be_bytes())
        };
        entries.iter().map(|entry| entry.payloads.iter().map(&mut add).collect()).collect()
    }
    fn apply_membership(&mut self, index: Index, term: Term, _conf: &ConfState, _context: &Bytes) {
        self.applied = (index, term);
    }
    fn applied(&self) -> (Index, Term) {
        self.applied
    }
    fn flushed(&self) -> Index {
        // The value is never durable. So the log is never compacted, and is replayed at each start.
        1
    }
    fn request_flush(&mut self) {}
    fn restore(&mut self, _snapshot: &Snapshot) {}
    fn build_snapshot(&mut self, done: Box<dyn FnOnce(Result<Snapshot, BoxError>) + Send>) {
        done(Err("this counter has no snapshots".into()));
    }
}

/// The network: messages reach the replicas in the map.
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

/// Adds `step` through the current leader. Returns the leader and the new value. A proposal with an
/// unknown outcome is not retried, because it may have been applied.
fn add(network: &Network, step: i64) -> Result<(NodeId, i64), ProposeError> {
    loop {
        let all = network.0.lock().clone();
        for (node, handle) in all {
            let (sender, outcome) = mpsc::channel();
            let payload = Bytes::copy_from_slice(&step.to_be_bytes());
            handle.propose(
                payload,
                Box::new(move |outcome| {
                    let _ = sender.send(outcome);
                }),
            );
            match outcome.recv().unwrap_or(Err(ProposeError::Stopped)) {
                Ok(done) => {
                    return Ok((
                        node,
                        i64::from_be_bytes(done.reply[..].try_into().expect("eight bytes")),
                    ));
                }
                Err(
                    ProposeError::NotLeader { .. } | ProposeError::Busy | ProposeError::Superseded,
                ) => {}
                Err(other) => return Err(other),
            }
        }
        std::thread::park_timeout(std::time::Duration::from_millis(10));
    }
}

/// Adds 1, 2 and 3, and stops the leader before the 3. Returns the value.
pub(crate) fn run() -> Result<i64, Box<dyn std::error::Error>> {
    let nodes = [1, 2, 3];
    let network = Network::default();
    let mut runners = BTreeMap::new();
    for node in nodes {
        let (log, _) = MemoryDisk::bootstrapped(&nodes).open();
        let config = Config {
            tick_ms: 10,
            election_timeout_ms: 200,
            snapshot_interval_ms: 0,
            ..Config::new(node)
        };
        let logger = slog::Logger::root(slog::Discard, slog::o!());
        let counter = Counter { value: 0, applied: (1, 1) };
        let (handle, runner) =
            Runner::start(config, log, counter, network.clone(), network.clone(), logger)?;
        network.0.lock().insert(node, handle);
        runners.insert(node, runner);
    }
    let (_, one) = add(&network, 1)?;
    let (leader, three) = add(&network, 2)?;
    network.0.lock().remove(&leader);
    runners.remove(&leader).into_iter().for_each(Runner::stop);
    let (next, value) = add(&network, 3)?;
    println!(
        "+1 = {one}, +2 = {three}; replica {leader} stopped, replica {next} leads; +3 = {value}"
    );
    Ok(value)
}

fn main() -> Result<(), Box<dyn std::error::Error>> {
    run().map(drop)
}
