//! A simulated group of cores in virtual time. Messages are lost, duplicated, delayed and
//! reordered. Processes crash and lose writes that were not synced.
//!
//! Every step checks these rules:
//!
//! * A term has at most one leader.
//! * All replicas apply the same entry at the same index.
//! * A message promises only what is durable at its sender.
//! * A read covers everything that was acknowledged before it started.
//!
//! After the faults, `check_end` checks that the group works and that every replica has every
//! acknowledged payload exactly once.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use protobuf::Message as _;
use raft::eraftpb::{Message as RaftMessage, MessageType};
use raftgrid_base::{BoxError, SplitMix64};
use slog::{Discard, Logger, o};

use crate::core::{Applier, ApplyReport, ApplyTask, Core, CoreConfig, Effects, Outcome};
use crate::limits::ENTRY_BYTES_MAX;
use crate::testing::{MemoryDisk, MemoryLog, MemoryMachine, Tables};
use crate::traits::{DurableWatermark, StateMachine};
use crate::types::{Index, MembershipChange, Message, NodeId, Role, Snapshot, Term};
use crate::waiters::Waiters;

pub(super) use super::options::Options;

pub(super) const TICK_US: u64 = 10_000;
const TAP_MESSAGES_MAX: usize = 400;
/// Largest message: an append with one entry of the largest size, or several smaller ones.
const MESSAGE_BYTES_MAX: usize = ENTRY_BYTES_MAX + (64 << 10);

enum Event {
    Tick(NodeId, u64),
    Drain(NodeId, u64),
    SyncDone(NodeId, u64, DurableWatermark, usize),
    ApplyStep(NodeId, u64),
    AppliedDone(NodeId, u64, ApplyReport),
    Deliver(Message, u64),
    SnapshotBuilt(NodeId, u64, Result<Snapshot, BoxError>),
    SnapshotReported(NodeId, u64, NodeId, bool),
}

pub(super) struct Live {
    pub(super) core: Core<MemoryLog>,
    applier: Applier,
    pub(super) machine: MemoryMachine,
    queue: VecDeque<ApplyTask>,
    applying: bool,
    drain_scheduled: bool,
    syncing: bool,
    sync_next: Option<DurableWatermark>,
    waiters: Waiters<u64>,
    reads: BTreeMap<u64, Index>,
}

pub(super) struct Node {
    pub(super) disk: MemoryDisk,
    incarnation: u64,
    pub(super) live: Option<Live>,
}

#[derive(Default)]
pub(super) struct History {
    leaders: BTreeMap<Term, NodeId>,
    applied: BTreeMap<Index, (Term, Outcome)>,
    pub(super) acked: BTreeMap<u64, Index>,
    pub(super) superseded: u64,
    pub(super) unknown: u64,
    pub(super) reads: u64,
    /// Time at which each successful read was served, by ticket.
    pub(super) served: BTreeMap<u64, u64>,
    pub(super) snapshots: u64,
    pub(super) crashes: u64,
    pub(super) changes: BTreeMap<u64, Result<(Index, Term), crate::ChangeError>>,
    pub(super) transfers: BTreeMap<u64, Result<NodeId, crate::TransferError>>,
    pub(super) packed: usize,
}

pub(super) struct Sim {
    pub(super) rng: SplitMix64,
    pub(super) options: Options,
    pub(super) now: u64,
    sequence: u64,
    events: BinaryHeap<Reverse<(u64, u64)>>,
    bodies: BTreeMap<u64, Event>,
    pub(super) nodes: BTreeMap<NodeId, Node>,
    /// Pairs (from, to) between which messages are lost.
    pub(super) cut: BTreeSet<(NodeId, NodeId)>,
    /// Replicas whose messages take at least 80 ms in each direction.
    pub(super) distant: BTreeSet<NodeId>,
    /// Replicas on whose disk no fsync ends.
    pub(super) hung: BTreeSet<NodeId>,
    /// All messages of this type are lost.
    pub(super) lose: Option<MessageType>,
    pub(super) history: History,
    /// The newest messages, including lost ones.
    pub(super) tap: VecDeque<Message>,
    tickets: u64,
    pub(super) trace: u64,
}

fn logger() -> Logger {
    Logger::root(Discard, o!())
}

impl Sim {
    pub(super) fn new(seed: u64, options: Options) -> Self {
        Self {
            rng: SplitMix64::new(seed),
            options,
            now: 0,
            sequence: 0,
            events: BinaryHeap::new(),
            bodies: BTreeMap::new(),
            nodes: BTreeMap::new(),
            cut: BTreeSet::new(),
            distant: BTreeSet::new(),
            hung: BTreeSet::new(),
            lose: None,
            history: History::default(),
            tap: VecDeque::new(),
            tickets: 0,
            trace: seed,
        }
    }

    pub(super) fn bootstrap(seed: u64, options: Options, voters: &[NodeId]) -> Self {
        let mut sim = Self::new(seed, options);
        for node in voters {
            sim.add(*node, MemoryDisk::bootstrapped(voters));
        }
        sim
    }

    pub(super) fn add(&mut self, node: NodeId, disk: MemoryDisk) {
        self.nodes.insert(node, Node { disk, incarnation: 0, live: None });
        self.start(node);
    }

    pub(super) fn start(&mut self, node: NodeId) {
        let tail = self.options.log_tail_entries;
        let boot_nonce = self.rng.next_u64();
        let host = self.nodes.get_mut(&node).expect("known");
        assert!(host.live.is_none());
        host.incarnation += 1;
        let (log, machine) = host.disk.open();
        let mut config = CoreConfig::new(node);
        config.boot_nonce = boot_nonce;
        config.log_tail_entries = tail;
        config.timeout_seed = 7;
        config.kept_log_bytes_max = self.options.kept_log_bytes_max;
        config.hold_votes = self.options.hold_votes;
        config.snapshot_report_ticks = 200;
        config.lease_max_ms = 100 * node;
        let core = Core::new(config, log, logger()).expect("the durable state is valid");
        let applier = core.applier();
        host.live = Some(Live {
            core,
            applier,
            machine,
            queue: VecDeque::new(),
            applying: false,
            drain_scheduled: false,
            syncing: false,
            sync_next: None,
            waiters: Waiters::default(),
            reads: BTreeMap::new(),
        });
        let incarnation = host.incarnation;
        let offset = self.rng.below(TICK_US);
        self.schedule(offset, Event::Tick(node, incarnation));
    }

    pub(super) fn crash(&mut self, node: NodeId) {
        let host = self.nodes.get_mut(&node).expect("known");
        let Some(live) = host.live.take() else { return };
        drop(live);
        let unsynced = host.disk.unsynced() as u64;
        let kept = self.rng.below(unsynced + 1) as usize;
        host.disk.crash(kept);
        self.history.crashes += 1;
    }

    fn schedule(&mut self, delay: u64, event: Event) {
        self.sequence += 1;
        self.bodies.insert(self.sequence, event);
        self.events.push(Reverse((self.now + delay, self.sequence)));
    }

    pub(super) fn run_for(&mut self, time_us: u64) {
        let end = self.now + time_us;
        while let Some(Reverse((at, sequence))) = self.events.peek().copied() {
            if at > end {
                break;
            }
            self.events.pop();
            self.now = at;
            let event = self.bodies.remove(&sequence).expect("scheduled");
            self.handle(event);
        }
        self.now = end;
    }

    /// Runs until `done` holds. Returns false if it does not hold within `time_us`.
    pub(super) fn run_until(&mut self, time_us: u64, done: impl Fn(&Sim) -> bool) -> bool {
        let end = self.now + time_us;
        while !done(self) {
            if self.now >= end {
                return false;
            }
            self.run_for(TICK_US);
        }
        true
    }

    fn live(&mut self, node: NodeId, incarnation: u64) -> Option<&mut Live> {
        let host = self.nodes.get_mut(&node)?;
        if host.incarnation == incarnation { host.live.as_mut() } else { None }
    }

    /// Passes an input to a core. The drain follows a little later, and handles other inputs that
    /// arrive until then.
    pub(super) fn input(&mut self, node: NodeId, input: impl FnOnce(&mut Live)) {
        let delay = self.rng.below(100);
        let Some(host) = self.nodes.get_mut(&node) else { return };
        let incarnation = host.incarnation;
        let Some(live) = host.live.as_mut() else { return };
        input(live);
        if !live.drain_scheduled {
            live.drain_scheduled = true;
            self.schedule(delay, Event::Drain(node, incarnation));
        }
    }

    fn handle(&mut self, event: Event) {
        match event {
            Event::Tick(node, incarnation) => {
                if self.live(node, incarnation).is_some() {
                    self.input(node, |live| live.core.tick());
                    self.schedule(TICK_US, Event::Tick(node, incarnation));
                }
            }
            Event::Drain(node, incarnation) => {
                if let Some(live) = self.live(node, incarnation) {
                    live.drain_scheduled = false;
                    let effects = live.core.drain().expect("memory does not fail");
                    live.core.compact().expect("memory does not fail");
                    self.carry_out(node, incarnation, effects);
                }
            }
            Event::SyncDone(node, incarnation, watermark, count) => {
                if self.hung.contains(&node) {
                    return self
                        .schedule(TICK_US, Event::SyncDone(node, incarnation, watermark, count));
                }
                if self.live(node, incarnation).is_some() {
                    self.nodes[&node].disk.sync(count);
                    self.input(node, |live| live.core.synced(watermark.ready_number));
                    let next = self.live(node, incarnation).and_then(|live| {
                        live.syncing = false;
                        live.sync_next.take()
                    });
                    if let Some(watermark) = next {
                        self.start_sync(node, incarnation, watermark);
                    }
                }
            }
            Event::ApplyStep(node, incarnation) => self.apply_step(node, incarnation),
            Event::AppliedDone(node, incarnation, applied) => {
                if self.live(node, incarnation).is_some() {
                    self.input(node, |live| live.core.applied(applied));
                }
            }
            Event::Deliver(message, incarnation) => self.deliver(message, incarnation),
            Event::SnapshotReported(from, incarnation, to, ok) => {
                self.report_snapshot(from, incarnation, to, ok)
            }
            Event::SnapshotBuilt(node, incarnation, built) => {
                if self.live(node, incarnation).is_some() {
                    if let Ok(snapshot) = &built {
                        self.nodes[&node].disk.offer(Some(snapshot.clone()));
                    }
                    self.input(node, |live| live.core.snapshot_built(built));
                }
            }
        }
    }

    fn carry_out(&mut self, node: NodeId, incarnation: u64, effects: Effects) {
        self.check_leader(node);
        let live = self.live(node, incarnation).expect("it was just drained");
        let mut packed = 0;
        for proposed in effects.proposed {
            packed = packed.max(proposed.tickets.len());
            live.waiters.insert(proposed.index, proposed.term, proposed.tickets, 0);
        }
        self.history.packed = self.history.packed.max(packed);
        self.history.changes.extend(effects.changes);
        self.history.transfers.extend(effects.transfers);
        self.finish_reads(node, effects.reads);
        if let Some(watermark) = effects.sync {
            self.start_sync(node, incarnation, watermark);
        }
        for message in effects.send {
            self.send(node, incarnation, message);
        }
        let live = self.live(node, incarnation).expect("it was just drained");
        live.queue.extend(effects.apply);
        self.start_apply(node, incarnation);
    }

    fn check_leader(&mut self, node: NodeId) {
        let status = self.nodes[&node].live.as_ref().expect("alive").core.status();
        if status.role == Role::Leader {
            let first = *self.history.leaders.entry(status.term).or_insert(node);
            assert_eq!(first, node, "term {} has two leaders", status.term);
        }
        self.trace =
            self.trace.rotate_left(5) ^ status.term ^ status.commit << 20 ^ self.now << 32 ^ node;
    }

    fn start_sync(&mut self, node: NodeId, incarnation: u64, watermark: DurableWatermark) {
        let delay = 1 + self.rng.below(self.options.sync_us);
        let count = self.nodes[&node].disk.unsynced();
        let live = self.live(node, incarnation).expect("alive");
        if live.syncing {
            live.sync_next = Some(watermark);
        } else {
            live.syncing = true;
            self.schedule(delay, Event::SyncDone(node, incarnation, watermark, count));
        }
    }

    fn start_apply(&mut self, node: NodeId, incarnation: u64) {
        let delay = 1 + self.rng.below(self.options.apply_us);
        let live = self.live(node, incarnation).expect("alive");
        if !live.applying && !live.queue.is_empty() {
            live.applying = true;
            self.schedule(delay, Event::ApplyStep(node, incarnation));
        }
    }

    fn apply_step(&mut self, node: NodeId, incarnation: u64) {
        let flush = self.rng.percent(self.options.flush_percent);
        let disk = self.nodes[&node].disk.clone();
        let build_us = self.options.build_us;
        let Some(live) = self.live(node, incarnation) else { return };
        live.applying = false;
        let task = live.queue.pop_front().expect("scheduled for a task");
        if let ApplyTask::BuildSnapshot = task {
            let built = Arc::new(Mutex::new(None));
            let slot = Arc::clone(&built);
            let offered = disk.offer(None);
            live.machine.build_snapshot(Box::new(move |result| *slot.lock() = Some(result)));
            disk.offer(offered);
            let result = built.lock().take().expect("memory builds at once");
            self.schedule(build_us, Event::SnapshotBuilt(node, incarnation, result));
            return self.start_apply(node, incarnation);
        }
        let (applied, outcomes) = live
            .applier
            .run(&mut live.machine, &task)
            .expect("committed entries can be applied")
            .expect("a task");
        if flush {
            live.machine.request_flush();
        }
        let mut acked = Vec::new();
        let mut superseded = 0;
        for entry in &outcomes {
            let settled = live.waiters.settle(entry.index, entry.term);
            superseded += settled.superseded.len() as u64;
            if let Outcome::Normal(replies) = &entry.outcome {
                for (ticket, reply) in settled.done.iter().zip(replies) {
                    assert_eq!(reply[..8], ticket.to_be_bytes(), "a reply reaches its caller");
                    acked.push((*ticket, entry.index));
                }
            }
        }
        let mut unknown = 0;
        if applied.restored {
            unknown = live.waiters.overtaken(applied.index).len() as u64;
        }
        self.history.snapshots += u64::from(applied.restored);
        self.history.unknown += unknown;
        self.history.superseded += superseded;
        self.history.acked.extend(acked);
        for entry in outcomes {
            let now = (entry.term, entry.outcome);
            let first = self.history.applied.entry(entry.index).or_insert_with(|| now.clone());
            assert_eq!(*first, now, "replica {node} applies a different entry at {}", entry.index);
        }
        let delay = 1 + self.rng.below(300);
        self.schedule(delay, Event::AppliedDone(node, incarnation, applied));
        self.start_apply(node, incarnation);
    }

    /// Checks that what the message promises is durable at its sender.
    fn check_promise(&self, node: NodeId, message: &Message) {
        let decoded = RaftMessage::parse_from_bytes(&message.data).expect("own message");
        let (hard, last) = self.nodes[&node].disk.durable();
        let kind = decoded.get_msg_type();
        let future = [MessageType::MsgRequestPreVote, MessageType::MsgRequestPreVoteResponse]
            .contains(&kind);
        if !future {
            assert!(
                decoded.term <= hard.term,
                "{kind:?} of term {} leaves, {} is durable",
                decoded.term,
                hard.term
            );
        }
        if kind == MessageType::MsgRequestVoteResponse
            && !decoded.reject
            && decoded.term == hard.term
        {
            assert_eq!(hard.vote, decoded.to, "a vote leaves before it is durable");
        }
        if kind == MessageType::MsgAppendResponse && !decoded.reject && decoded.term == hard.term {
            assert!(decoded.index <= last, "{} is acknowledged, {last} is durable", decoded.index);
        }
    }

    fn send(&mut self, node: NodeId, incarnation: u64, message: Message) {
        assert_eq!(message.from, node);
        // The transport drops larger messages, and raft would send them again and again.
        assert!(
            message.data.len() <= MESSAGE_BYTES_MAX,
            "a message of {} bytes",
            message.data.len()
        );
        if self.options.check_promises {
            self.check_promise(node, &message);
        }
        if self.tap.len() == TAP_MESSAGES_MAX {
            self.tap.pop_front();
        }
        self.tap.push_back(message.clone());
        if let Some(lost) = self.lose {
            let decoded = RaftMessage::parse_from_bytes(&message.data).expect("own message");
            if decoded.get_msg_type() == lost {
                return;
            }
        }
        let copies = 1 + usize::from(
            self.rng.percent(self.options.double_percent) && message.snapshot.is_none(),
        );
        for _ in 0..copies {
            let lost = self.rng.percent(self.options.loss_percent);
            let mut delay = 50 + self.rng.below(self.options.delay_us);
            if self.rng.percent(2) {
                delay *= 20;
            }
            if message.snapshot.is_some() {
                delay *= 10;
            }
            if self.distant.contains(&message.from) || self.distant.contains(&message.to) {
                delay += 80_000;
            }
            if lost && message.snapshot.is_none() {
                continue;
            }
            self.schedule(delay, Event::Deliver(message.clone(), incarnation));
        }
    }

    fn report_snapshot(&mut self, from: NodeId, incarnation: u64, to: NodeId, ok: bool) {
        if self.live(from, incarnation).is_some() {
            self.input(from, |live| live.core.snapshot_sent(to, ok));
        }
    }

    fn deliver(&mut self, mut message: Message, incarnation: u64) {
        let from = message.from;
        let to = message.to;
        let there = self.nodes.get(&to).is_some_and(|host| host.live.is_some())
            && !self.cut.contains(&(from, to));
        if message.snapshot.is_some() {
            let ok = there && !self.rng.percent(self.options.loss_percent);
            if self.options.report_late_us > 0 {
                self.schedule(
                    self.options.report_late_us,
                    Event::SnapshotReported(from, incarnation, to, ok),
                );
            } else {
                self.report_snapshot(from, incarnation, to, ok);
            }
            if !ok {
                return;
            }
            let sent = message.snapshot.take().expect("asked above");
            message.snapshot = Some(self.nodes[&to].disk.stage(&self.nodes[&from].disk, &sent));
        }
        if there {
            self.input(to, |live| live.core.step(&message));
        }
    }

    pub(super) fn leader(&self) -> Option<NodeId> {
        let leads = |host: &Node| {
            host.live.as_ref().map(|live| live.core.status()).filter(|s| s.role == Role::Leader)
        };
        let all =
            self.nodes.iter().filter_map(|(id, host)| leads(host).map(|status| (status.term, *id)));
        all.max().map(|(_, id)| id)
    }

    pub(super) fn ticket(&mut self) -> u64 {
        self.tickets += 1;
        self.tickets
    }

    pub(super) fn propose(&mut self, node: NodeId) -> u64 {
        let bytes = 8 + self.rng.below(40) as usize;
        self.propose_bytes(node, bytes)
    }

    /// Proposes a payload of `bytes` bytes, at least 8.
    pub(super) fn propose_bytes(&mut self, node: NodeId, bytes: usize) -> u64 {
        let ticket = self.ticket();
        let mut payload = ticket.to_be_bytes().to_vec();
        payload.resize(bytes, 7);
        self.input(node, |live| live.core.propose(ticket, Bytes::from(payload)));
        ticket
    }

    pub(super) fn read(&mut self, node: NodeId) -> u64 {
        let ticket = self.ticket();
        let newest = self.history.acked.values().copied().max().unwrap_or(0);
        self.input(node, |live| {
            live.reads.insert(ticket, newest);
            live.core.read(ticket);
        });
        ticket
    }

    fn finish_reads(&mut self, node: NodeId, reads: Vec<(u64, Result<Index, crate::ReadError>)>) {
        let live = self.nodes.get_mut(&node).and_then(|host| host.live.as_mut()).expect("alive");
        for (ticket, outcome) in reads {
            let newest = live.reads.remove(&ticket).expect("a read is answered once");
            if let Ok(index) = outcome {
                assert!(
                    index >= newest,
                    "a read at {index} misses what was acknowledged at {newest}"
                );
                assert!(
                    live.machine.applied().0 >= index,
                    "a read is served when its index is applied"
                );
                self.history.reads += 1;
                self.history.served.insert(ticket, self.now);
            }
        }
    }

    pub(super) fn change(
        &mut self,
        node: NodeId,
        change: MembershipChange,
        context: &'static [u8],
    ) -> u64 {
        let ticket = self.ticket();
        self.input(node, |live| live.core.change(ticket, &change, Bytes::from_static(context)));
        ticket
    }

    pub(super) fn tables(&self, node: NodeId) -> MutexGuard<'_, Tables> {
        self.nodes[&node].live.as_ref().expect("alive").machine.tables()
    }

    pub(super) fn core(&self, node: NodeId) -> &Core<MemoryLog> {
        &self.nodes[&node].live.as_ref().expect("alive").core
    }

    pub(super) fn conf_everywhere(
        &self,
        nodes: &[NodeId],
        fits: impl Fn(&crate::ConfState) -> bool,
    ) -> bool {
        nodes
            .iter()
            .all(|node| fits(&self.core(*node).status().conf) && fits(&self.tables(*node).conf))
    }

    /// Ends the faults. Then the group must elect a leader and commit, and every replica must have
    /// every acknowledged payload once.
    pub(super) fn check_end(&mut self, members: &[NodeId]) {
        self.cut.clear();
        self.hung.clear();
        self.lose = None;
        self.options.loss_percent = 0;
        self.options.double_percent = 0;
        for node in members {
            if self.nodes[node].live.is_none() {
                self.start(*node);
            }
        }
        assert!(
            self.run_until(20_000_000, |sim| sim.leader().is_some()),
            "no replica leads after the faults"
        );
        self.run_for(3_000_000);
        let leader = self.leader().expect("the leader stays");
        let last = self.propose(leader);
        let acked = self.run_until(5_000_000, |sim| sim.history.acked.contains_key(&last));
        assert!(acked, "the group does not commit after the faults");
        let index = self.history.acked[&last];
        let all = members.to_vec();
        let caught_up = self
            .run_until(10_000_000, |sim| all.iter().all(|node| sim.tables(*node).applied >= index));
        assert!(caught_up, "a replica does not catch up after the faults");
        for node in members {
            let mut count: BTreeMap<u64, (Index, u64)> = BTreeMap::new();
            for (index, payload) in &self.tables(*node).payloads {
                let ticket = u64::from_be_bytes(payload[..8].try_into().expect("eight bytes"));
                let entry = count.entry(ticket).or_insert((*index, 0));
                entry.1 += 1;
            }
            for (ticket, index) in &self.history.acked {
                assert_eq!(
                    count.get(ticket),
                    Some(&(*index, 1)),
                    "acknowledged {ticket} at {index} on {node}"
                );
            }
        }
    }
}
