//! A single core that a test runs step by step: each input, drain, fsync and apply is a call.

use bytes::Bytes;
use protobuf::Message as _;
use raft::eraftpb::{
    ConfChangeType, ConfChangeV2, Entry, EntryType, Message as RaftMessage, MessageType,
};
use slog::{Discard, Logger, o};

use crate::core::conf::single;
use crate::core::{Applier, ApplyReport, ApplyTask, Core, CoreConfig};
use crate::testing::{MemoryDisk, MemoryLog, MemoryMachine};
use crate::traits::DurableWatermark;
use crate::types::{ConfState, Message, NodeId, Role, Snapshot, SnapshotMeta, Status};

pub(super) struct SteppedCore {
    pub(super) disk: MemoryDisk,
    pub(super) core: Core<MemoryLog>,
    applier: Applier,
    machine: MemoryMachine,
    pub(super) sync: Option<DurableWatermark>,
    pub(super) sent: Vec<RaftMessage>,
    pub(super) tasks: Vec<ApplyTask>,
}

impl SteppedCore {
    pub(super) fn open(node: NodeId, disk: MemoryDisk) -> Self {
        let (log, machine) = disk.open();
        let core = Core::new(CoreConfig::new(node), log, Logger::root(Discard, o!()))
            .expect("the disk is valid");
        let applier = core.applier();
        Self { disk, core, applier, machine, sync: None, sent: Vec::new(), tasks: Vec::new() }
    }

    pub(super) fn drain(&mut self) {
        let effects = self.core.drain().expect("memory does not fail");
        self.sync = effects.sync.or(self.sync);
        let decode = |m: &Message| RaftMessage::parse_from_bytes(&m.data).expect("own message");
        self.sent.extend(effects.send.iter().map(decode));
        self.tasks.extend(effects.apply);
    }

    pub(super) fn synced(&mut self) {
        if let Some(watermark) = self.sync.take() {
            let all = self.disk.unsynced();
            self.disk.sync(all);
            self.core.synced(watermark.ready_number);
            self.drain();
        }
    }

    /// Applies the pending tasks. Returns the reports without passing them to the core.
    pub(super) fn run_tasks(&mut self) -> Vec<ApplyReport> {
        let tasks = std::mem::take(&mut self.tasks);
        let run = |task| {
            self.applier.run(&mut self.machine, task).ok().flatten().map(|(applied, _)| applied)
        };
        tasks.iter().filter_map(run).collect()
    }

    pub(super) fn settle(&mut self) {
        for _ in 0..10 {
            self.drain();
            self.synced();
            for applied in self.run_tasks() {
                self.core.applied(applied);
            }
        }
        self.drain();
    }

    /// Makes this replica the leader, with the votes of `voters`.
    pub(super) fn lead(&mut self, voters: &[NodeId]) {
        let own = self.status().node;
        while self.status().role != Role::Leader {
            self.core.tick();
            self.settle();
            let term = self.status().term;
            for kind in
                [MessageType::MsgRequestPreVoteResponse, MessageType::MsgRequestVoteResponse]
            {
                let future = u64::from(kind == MessageType::MsgRequestPreVoteResponse);
                for voter in voters.iter().filter(|voter| **voter != own) {
                    if self.status().role == Role::Candidate {
                        self.step(&message(kind, *voter, own, term + future));
                        self.settle();
                    }
                }
            }
        }
    }

    pub(super) fn step(&mut self, message: &RaftMessage) {
        self.core.step(&wrap(message, None));
    }

    pub(super) fn status(&self) -> Status {
        self.core.status()
    }

    pub(super) fn into_machine(self) -> MemoryMachine {
        self.machine
    }

    pub(super) fn sent_of(&self, kind: MessageType) -> usize {
        self.sent.iter().filter(|message| message.get_msg_type() == kind).count()
    }
}

pub(super) fn wrap(message: &RaftMessage, snapshot: Option<Snapshot>) -> Message {
    let data = Bytes::from(message.write_to_bytes().expect("a message"));
    Message { to: message.to, from: message.from, data, snapshot }
}

pub(super) fn message(kind: MessageType, from: NodeId, to: NodeId, term: u64) -> RaftMessage {
    let mut message = RaftMessage { from, to, term, ..Default::default() };
    message.set_msg_type(kind);
    message
}

pub(super) fn entry(index: u64, term: u64) -> Entry {
    Entry { index, term, ..Default::default() }
}

pub(super) fn change_entry(index: u64, term: u64, node: NodeId, kind: ConfChangeType) -> Entry {
    let mut change = ConfChangeV2::default();
    change.mut_changes().push(single(node, kind));
    let mut entry = entry(index, term);
    entry.set_entry_type(EntryType::EntryConfChangeV2);
    entry.data = Bytes::from(change.write_to_bytes().expect("a change"));
    entry
}

/// Returns an append message from replica `from` with `entries`, which follow the entry `after`
/// (index, term).
pub(super) fn append(
    from: NodeId,
    to: NodeId,
    term: u64,
    after: (u64, u64),
    commit: u64,
    entries: Vec<Entry>,
) -> RaftMessage {
    let mut message = message(MessageType::MsgAppend, from, to, term);
    message.index = after.0;
    message.log_term = after.1;
    message.commit = commit;
    message.set_entries(entries.into());
    message
}

/// Returns a message with a snapshot at `meta`, which is staged on the disk of `to`.
pub(super) fn snapshot_message(
    from: NodeId,
    to: &SteppedCore,
    term: u64,
    meta: &SnapshotMeta,
) -> Message {
    let staged = to.disk.stage_tables(meta);
    let mut message = message(MessageType::MsgSnapshot, from, to.status().node, term);
    let snapshot = message.mut_snapshot();
    snapshot.mut_metadata().index = meta.index;
    snapshot.mut_metadata().term = meta.term;
    snapshot.mut_metadata().mut_conf_state().set_voters(meta.conf.voters.clone());
    snapshot.mut_metadata().mut_conf_state().set_learners(meta.conf.learners.clone());
    wrap(&message, Some(staged))
}

pub(super) fn voters(nodes: &[NodeId]) -> ConfState {
    ConfState { voters: nodes.to_vec(), ..ConfState::default() }
}

/// Stages a snapshot with the position and configuration in `message`.
pub(super) fn staged(to: &SteppedCore, message: &RaftMessage) -> Snapshot {
    let meta = message.get_snapshot().get_metadata();
    let conf = ConfState {
        voters: meta.get_conf_state().get_voters().to_vec(),
        learners: meta.get_conf_state().get_learners().to_vec(),
        auto_leave: meta.get_conf_state().auto_leave,
        ..ConfState::default()
    };
    to.disk.stage_tables(&SnapshotMeta { index: meta.index, term: meta.term, conf })
}
