//! When followers learn the commit index. The tests pass each message and each tick by hand.

use std::collections::VecDeque;

use bytes::Bytes;
use protobuf::Message as _;
use raft::eraftpb::{Message as RaftMessage, MessageType};
use slog::{Discard, Logger, o};

use crate::core::{Core, CoreConfig};
use crate::testing::{MemoryDisk, MemoryLog};
use crate::types::{Message, NodeId, Role};

/// Replica 1 leads, and 2 and 3 follow.
pub(super) struct Group {
    cores: Vec<Core<MemoryLog>>,
    tickets: u64,
}

impl Group {
    pub(super) fn new() -> Self {
        let start = |node: NodeId| {
            let (log, _) = MemoryDisk::bootstrapped(&[1, 2, 3]).open();
            let config =
                CoreConfig { lazy_commit: true, heartbeat_ticks: 10, ..CoreConfig::new(node) };
            Core::new(config, log, Logger::root(Discard, o!())).expect("it starts")
        };
        let mut group = Self { cores: vec![start(1), start(2), start(3)], tickets: 0 };
        for _ in 0..100 {
            group.core(1).tick();
            group.settle();
            if group.core(1).status().role == Role::Leader {
                break;
            }
        }
        group.send_commit();
        assert_eq!(group.informed(), [2, 3]);
        group
    }

    pub(super) fn core(&mut self, node: NodeId) -> &mut Core<MemoryLog> {
        &mut self.cores[node as usize - 1]
    }

    /// Returns the messages that a replica sends, including those after its fsync.
    pub(super) fn drain(&mut self, node: NodeId) -> Vec<Message> {
        let mut messages = Vec::new();
        loop {
            let effects = self.core(node).drain().expect("memory does not fail");
            messages.extend(effects.send);
            let Some(watermark) = effects.sync else { return messages };
            self.core(node).synced(watermark.ready_number);
        }
    }

    /// Delivers messages until there are none. Returns the receivers of heartbeats.
    fn settle(&mut self) -> Vec<NodeId> {
        let mut queue: VecDeque<Message> = (1..=3).flat_map(|node| self.drain(node)).collect();
        let mut receivers = Vec::new();
        while let Some(message) = queue.pop_front() {
            let decoded = RaftMessage::parse_from_bytes(&message.data).expect("own message");
            if decoded.get_msg_type() == MessageType::MsgHeartbeat {
                receivers.push(message.to);
            }
            self.core(message.to).step(&message);
            queue.extend(self.drain(message.to));
        }
        receivers.sort_unstable();
        receivers
    }

    fn propose(&mut self) {
        self.tickets += 1;
        let ticket = self.tickets;
        self.core(1).propose(ticket, Bytes::from_static(b"payload"));
    }

    fn commit(&mut self) {
        self.propose();
        assert!(self.settle().is_empty());
        let status = self.core(1).status();
        assert_eq!(status.commit, status.last);
    }

    fn send_commit(&mut self) -> Vec<NodeId> {
        self.core(1).send_commit();
        self.settle()
    }

    /// Returns the followers that know the leader's commit index.
    fn informed(&mut self) -> Vec<NodeId> {
        let commit = self.core(1).status().commit;
        (2..=3).filter(|node| self.core(*node).status().commit == commit).collect()
    }
}

#[test]
fn followers_that_send_no_hint_get_the_commit_index_early() {
    let mut group = Group::new();
    group.commit();
    assert!(group.core(1).has_unsent_commit() && group.informed().is_empty());
    assert_eq!(group.send_commit(), [2, 3]);
    assert_eq!(group.informed(), [2, 3]);
    assert!(!group.core(1).has_unsent_commit());
}

#[test]
fn a_follower_without_readers_gets_the_commit_index_at_the_next_tick() {
    let mut group = Group::new();
    group.core(3).set_has_readers(false);
    group.commit();
    assert_eq!(group.send_commit(), [2]);
    assert_eq!(group.informed(), [2]);
    assert!(!group.core(1).has_unsent_commit());
    group.core(1).tick();
    assert_eq!(group.settle(), [3]);
    assert_eq!(group.informed(), [2, 3]);
}

#[test]
fn the_first_reader_of_a_follower_does_not_wait_for_a_tick() {
    let mut group = Group::new();
    group.core(2).set_has_readers(false);
    group.core(3).set_has_readers(false);
    group.commit();
    assert!(!group.core(1).has_unsent_commit());
    group.core(3).set_has_readers(true);
    group.settle();
    assert!(group.core(1).has_unsent_commit());
    assert_eq!(group.send_commit(), [3]);
    assert_eq!(group.informed(), [3]);
}

#[test]
fn a_tick_sends_one_heartbeat_to_each_follower() {
    let mut group = Group::new();
    // Some of these ticks also send the regular heartbeats.
    for _ in 0..25 {
        group.commit();
        group.core(1).tick();
        assert_eq!(group.send_commit(), [2, 3]);
    }
}

#[test]
fn a_follower_that_acknowledges_late_gets_the_commit_index_early() {
    let mut group = Group::new();
    group.propose();
    let (late, early): (Vec<Message>, Vec<Message>) =
        group.drain(1).into_iter().partition(|it| it.to == 3);
    early.iter().for_each(|message| group.core(2).step(message));
    group.settle();
    assert_eq!(group.send_commit(), [2]);
    late.iter().for_each(|message| group.core(3).step(message));
    group.settle();
    assert_eq!(group.send_commit(), [3]);
    assert_eq!(group.informed(), [2, 3]);
}
