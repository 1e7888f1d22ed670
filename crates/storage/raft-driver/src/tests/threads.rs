//! The threaded runner, in one process with a transport of function calls. Apart from `TIMEOUT`, no
//! test depends on time.

use std::collections::BTreeMap;
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

use bytes::Bytes;
use parking_lot::Mutex;
use slog::{Discard, Logger, o};

use crate::error::{ProposeDone, ProposeError, ReadError};
use crate::runner::stepped::SteppedRunner;
use crate::runner::{Config, RaftHandle, Runner};
use crate::testing::{MemoryDisk, Tables};
use crate::traits::{Observer, Transport};
use crate::types::{MembershipChange, Message, NodeId, Role, Snapshot, SnapshotMeta, Status};

/// Longer than any machine takes. A condition that does not hold by then counts as failed.
const TIMEOUT: Duration = Duration::from_secs(120);

type Peers = Arc<Mutex<BTreeMap<NodeId, (RaftHandle, MemoryDisk)>>>;

struct LocalTransport {
    from: NodeId,
    disk: MemoryDisk,
    peers: Peers,
}

impl Transport for LocalTransport {
    fn send(&mut self, messages: Vec<Message>) {
        let peers = self.peers.lock();
        let own = peers.get(&self.from).map(|(handle, _)| handle.clone());
        for mut message in messages {
            let sent = message.snapshot.take();
            let there = peers.get(&message.to);
            if let (Some(_), Some(own)) = (&sent, &own) {
                own.snapshot_sent(message.to, there.is_some());
            }
            match there {
                Some((handle, disk)) => {
                    message.snapshot = sent.map(|snapshot| disk.stage(&self.disk, &snapshot));
                    handle.step(message);
                }
                None => own.iter().for_each(|own| own.unreachable(message.to)),
            }
        }
    }
}

struct Watch(mpsc::Sender<Status>);

impl Observer for Watch {
    fn changed(&mut self, status: &Status) {
        // The test may be over.
        let _ = self.0.send(status.clone());
    }
}

struct Group {
    peers: Peers,
    running: BTreeMap<NodeId, (Runner, Arc<Mutex<Tables>>, MemoryDisk)>,
    changes: (mpsc::Sender<Status>, mpsc::Receiver<Status>),
}

impl Group {
    fn bootstrap(nodes: &[NodeId]) -> Self {
        let mut group =
            Self { peers: Peers::default(), running: BTreeMap::new(), changes: mpsc::channel() };
        nodes.iter().for_each(|node| group.start(*node, MemoryDisk::bootstrapped(nodes)));
        group
    }

    fn start(&mut self, node: NodeId, disk: MemoryDisk) {
        let (log, machine) = disk.open();
        let tables = machine.watch();
        let mut config = Config::new(node);
        config.tick_ms = 10;
        config.election_timeout_ms = 200;
        config.log_tail_entries = 50;
        config.flush_after_entries = 100;
        // Small, so that the apply thread also reads from the log.
        config.apply_queue_bytes_max = 16 << 10;
        let transport =
            LocalTransport { from: node, disk: disk.clone(), peers: Arc::clone(&self.peers) };
        let watch = Watch(self.changes.0.clone());
        let logger = Logger::root(Discard, o!());
        let (handle, runner) =
            Runner::start(config, log, machine, transport, watch, logger).expect("it starts");
        self.peers.lock().insert(node, (handle, disk.clone()));
        self.running.insert(node, (runner, tables, disk));
    }

    /// Stops a replica. Writes that were not synced are lost.
    fn kill(&mut self, node: NodeId) -> MemoryDisk {
        self.peers.lock().remove(&node);
        let (runner, _, disk) = self.running.remove(&node).expect("it runs");
        runner.stop();
        disk.crash(0);
        disk
    }

    fn handle(&self, node: NodeId) -> RaftHandle {
        self.peers.lock()[&node].0.clone()
    }

    fn leader(&self) -> NodeId {
        wait(|| {
            let handles: Vec<RaftHandle> =
                self.peers.lock().values().map(|(handle, _)| handle.clone()).collect();
            let leads = |handle: &RaftHandle| handle.status().role == Role::Leader;
            handles.iter().find(|handle| leads(handle)).map(|handle| handle.status().node)
        })
    }

    /// Proposes to the current leader until the payload is applied. After `Unknown`, it may be
    /// applied twice.
    fn propose_until_applied(&self, payload: &Bytes) -> ProposeDone {
        wait(|| propose(&self.handle(self.leader()), payload).ok())
    }
}

fn wait<T>(mut look: impl FnMut() -> Option<T>) -> T {
    let begin = Instant::now();
    loop {
        if let Some(found) = look() {
            return found;
        }
        assert!(begin.elapsed() < TIMEOUT, "timed out");
        std::thread::sleep(Duration::from_millis(5));
    }
}

fn propose(handle: &RaftHandle, payload: &Bytes) -> Result<ProposeDone, ProposeError> {
    let (sender, outcome) = mpsc::channel();
    handle.propose(
        payload.clone(),
        Box::new(move |result| {
            let _ = sender.send(result);
        }),
    );
    outcome.recv().expect("a callback is called")
}

fn read(handle: &RaftHandle) -> Result<u64, ReadError> {
    let (sender, outcome) = mpsc::channel();
    handle.read(Box::new(move |result| {
        let _ = sender.send(result);
    }));
    outcome.recv().expect("a callback is called")
}

#[test]
fn three_replicas_continue_when_their_leader_is_killed() {
    let mut group = Group::bootstrap(&[1, 2, 3]);
    let leader = group.leader();
    let handle = group.handle(leader);
    let acked = propose_numbers(&handle, 2_000);
    assert!(acked.len() > 100, "only {} were taken", acked.len());
    let newest = acked.values().copied().max().expect("not empty");
    let seen = wait(|| read(&group.handle(group.leader())).ok());
    assert!(seen >= newest, "a read covers what was acknowledged");

    let disk = group.kill(leader);
    assert_eq!(propose(&handle, &Bytes::from_static(b"late")), Err(ProposeError::Stopped));
    assert_eq!(read(&handle), Err(ReadError::Stopped));
    let after = group.propose_until_applied(&Bytes::from_static(b"after the kill"));
    let second = group.leader();
    assert_ne!(second, leader);
    for number in 0..300u32 {
        group.propose_until_applied(&Bytes::from(format!("more {number}")));
    }
    group.start(leader, disk);
    let last = group.propose_until_applied(&Bytes::from_static(b"the last"));
    assert!(last.index > after.index);
    for (_, tables, _) in group.running.values() {
        wait(|| (tables.lock().applied >= last.index).then_some(()));
        let tables = tables.lock();
        let has = |index: u64, payload: &[u8]| {
            tables.payloads.iter().any(|(i, p)| *i == index && p[..] == *payload)
        };
        assert!(
            acked.iter().all(|(number, index)| has(*index, &number.to_be_bytes())),
            "nothing acknowledged is lost"
        );
        assert!(has(after.index, b"after the kill") && has(last.index, b"the last"));
    }
    let statuses: Vec<Status> = group.changes.1.try_iter().collect();
    let led: Vec<NodeId> =
        statuses.iter().filter(|s| s.role == Role::Leader).map(|s| s.node).collect();
    assert!(led.contains(&leader) && led.contains(&second), "observers see each leader");
}

/// Proposes all numbers below `sent` at once. Returns the index of each acknowledged one.
fn propose_numbers(handle: &RaftHandle, sent: u32) -> BTreeMap<u32, u64> {
    let (sender, outcomes) = mpsc::channel();
    for number in 0..sent {
        let sender = sender.clone();
        let payload = Bytes::copy_from_slice(&number.to_be_bytes());
        handle.propose(
            payload,
            Box::new(move |result| {
                let _ = sender.send((number, result));
            }),
        );
    }
    let mut acked: BTreeMap<u32, u64> = BTreeMap::new();
    let mut positions = std::collections::BTreeSet::new();
    for (number, outcome) in outcomes.iter().take(sent as usize) {
        match outcome {
            Ok(done) => {
                assert_eq!(done.reply[..], number.to_be_bytes(), "a reply reaches its caller");
                assert!(positions.insert((done.index, done.ordinal)), "positions are unique");
                acked.insert(number, done.index);
            }
            Err(ProposeError::Busy | ProposeError::NotLeader { .. } | ProposeError::Superseded) => {
            }
            Err(error) => panic!("{error}"),
        }
    }
    acked
}

#[test]
fn a_single_replica_serves_grows_and_transfers_leadership() {
    let mut group = Group::bootstrap(&[1]);
    for number in 0..200u32 {
        group.propose_until_applied(&Bytes::from(format!("{number}")));
    }
    for node in [2, 3] {
        group.start(node, MemoryDisk::default());
        let (sender, joined) = mpsc::channel();
        group.handle(1).change_membership(
            MembershipChange::AddLearner { node },
            Bytes::from_static(b"new"),
            Box::new(move |r| {
                let _ = sender.send(r);
            }),
        );
        assert!(joined.recv().expect("a callback is called").is_ok());
        if node == 2 {
            wait(|| (group.handle(1).status().caught_up == [2]).then_some(()));
            group.propose_until_applied(&Bytes::from_static(b"a later entry"));
            assert_eq!(group.handle(1).status().conf.voters, [1], "two voters would need both");
        }
    }
    let is_settled = |conf: &crate::ConfState| conf.voters == [1, 2, 3] && !conf.is_joint();
    wait(|| is_settled(&group.handle(2).status().conf).then_some(()));
    let (sender, moved) = mpsc::channel();
    wait(|| {
        let sender = sender.clone();
        group.handle(1).transfer_leadership(
            Some(2),
            Box::new(move |r| {
                let _ = sender.send(r);
            }),
        );
        moved.recv().expect("a callback is called").ok()
    });
    assert_eq!(group.leader(), 2);
    let done = group.propose_until_applied(&Bytes::from_static(b"two leads"));
    for (_, tables, _) in group.running.values() {
        wait(|| (tables.lock().applied >= done.index).then_some(()));
    }
    assert!(group.handle(1).status().first > 2, "the log is compacted");
    let (sender, made) = mpsc::channel();
    group.handle(2).snapshot_now(Box::new(move |r| {
        let _ = sender.send(r);
    }));
    let meta =
        made.recv().expect("a callback is called").expect("a snapshot in memory does not fail");
    assert!(meta.index >= done.index && meta.conf.voters == [1, 2, 3]);
}

#[test]
fn every_callback_is_called_when_the_runner_stops() {
    let mut group = Group::bootstrap(&[1, 2, 3]);
    let leader = group.leader();
    let handle = group.handle(leader);
    let others: Vec<NodeId> = [1, 2, 3].into_iter().filter(|node| *node != leader).collect();
    for node in others.iter() {
        group.kill(*node);
    }
    let (sender, outcomes) = mpsc::channel();
    let sent = 500;
    for _ in 0..sent {
        let sender = sender.clone();
        handle.propose(
            Bytes::from_static(b"no quorum"),
            Box::new(move |r| {
                let _ = sender.send(r);
            }),
        );
    }
    drop(sender);
    group.kill(leader);
    let all: Vec<_> = outcomes.iter().collect();
    assert_eq!(all.len(), sent);
    assert!(all.iter().all(Result::is_err), "without a quorum, nothing is acknowledged");
}

#[test]
fn a_received_snapshot_is_taken_even_if_the_inbox_for_peers_is_full() {
    let (log, machine) = MemoryDisk::bootstrapped(&[1]).open();
    let mut config = Config::new(1);
    config.peer_inbox_max = 1;
    let transport =
        LocalTransport { from: 1, disk: MemoryDisk::default(), peers: Peers::default() };
    let watch = Watch(mpsc::channel().0);
    let logger = Logger::root(Discard, o!());
    let (handle, _runner) =
        SteppedRunner::start(&config, log, machine, transport, watch, &logger).expect("it starts");
    let message = Message { to: 1, from: 2, data: Bytes::new(), snapshot: None };
    assert!(handle.step(message.clone()));
    assert!(!handle.step(message.clone()), "raft sends it again");
    let snapshot = Some(Snapshot::from(SnapshotMeta::default()));
    assert!(handle.step(Message { snapshot, ..message }), "it took long to receive");
}

#[test]
fn reads_that_arrive_during_a_round_are_answered_also_after_a_stop() {
    let mut group = Group::bootstrap(&[1, 2, 3]);
    let leader = group.leader();
    let handle = group.handle(leader);
    let (sender, outcomes) = mpsc::channel();
    for stops in [false, true] {
        for _ in 0..500 {
            let sender = sender.clone();
            handle.read(Box::new(move |result| {
                let _ = sender.send(result);
            }));
        }
        if stops {
            group.kill(leader);
        }
        assert!((0..500).all(|_| outcomes.recv_timeout(TIMEOUT).is_ok()));
    }
}
