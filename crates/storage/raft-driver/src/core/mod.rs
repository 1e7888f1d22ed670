//! The pure core: one member of a Raft group, without threads, clocks, sockets or system
//! randomness.
//!
//! The core owns the `RawNode` of raft-rs and the log. Inputs are method calls. The runner then
//! calls [`Core::drain`] and carries out the [`Effects`] in this order: register waiters
//! (`proposed`, `changes`), `sync`, `send`, `apply`, answer callers. Time is the number of calls of
//! [`Core::tick`].
//!
//! Invariants:
//!
//! * No message of a term is sent before that term is durable.
//! * A vote or acknowledgement is sent only after an fsync that covers it.
//! * truncated ≤ flushed ≤ applied ≤ commit ≤ last, except during an install.
//! * Stale inputs are ignored.
//!
//! docs/internals/raft-driver.md explains the order of the steps in `drain.rs`.

#![cfg_attr(not(test), warn(clippy::disallowed_methods, clippy::disallowed_types))]

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use raft::{RawNode, StateRole};
use slog::Logger;

use crate::error::StartError;
use crate::limits;
use crate::traits::{LogError, LogReader, LogStore};
use crate::types::{ConfState, Index, InitialState, NodeId, Role, Snapshot, Status, Term};
use raftgrid_base::{SplitMix64, mutant};

mod applier;
mod commit;
mod compaction;
pub(crate) mod conf;
mod config;
mod convert;
mod drain;
mod effects;
mod hints;
mod membership;
mod message_filter;
mod peers;
mod promise;
mod propose;
mod read;
mod snapshots;
mod transfer;
mod view;

pub use applier::{AppliedChange, AppliedEntry, Applier, ApplyError, ApplyReport, Outcome};
pub use config::CoreConfig;
pub use effects::{ApplyTask, ChangeStart, Effects, Proposed, Ticket};
pub use message_filter::Dropped;

use config::check_start;
use view::LogView;

/// A `Ready` that is not durable yet.
struct Unpersisted {
    /// Number of the `Ready` whose fsync makes it durable.
    sync_number: u64,
    /// Newest `Ready` that the same fsync covers. Later ones may need no fsync of their own.
    persist_number: u64,
    /// Tick at which it was written.
    tick: u64,
    term: Term,
    /// Messages to send after the fsync.
    after: Vec<raft::eraftpb::Message>,
    snapshot: Option<Snapshot>,
}

/// One member of a Raft group. See the [module documentation](self).
pub struct Core<L: LogStore> {
    config: CoreConfig,
    logger: Logger,
    node: RawNode<LogView<L::Reader>>,
    log: L,
    reader: L::Reader,
    /// State found at boot.
    initial: InitialState,
    effects: Effects,
    ticks: u64,

    unpersisted: VecDeque<Unpersisted>,
    durable_term: Term,
    /// Number of the newest durable `Ready`.
    synced: u64,
    /// Index of the snapshot that is being installed.
    installing: Option<Index>,
    /// Index of the newest snapshot that raft-rs accepted. Its configuration includes all changes
    /// up to this index.
    snapshot_floor: Index,
    applied: Index,
    flushed: Index,
    conf: ConfState,

    /// Proposals that are not in the log yet.
    waiting: VecDeque<(Ticket, Bytes)>,
    waiting_bytes: usize,
    /// Tick at which proposals last entered the log.
    proposed_at: Option<u64>,
    reads: read::Reads,
    transfer: Option<transfer::Transfer>,
    snapshots: snapshots::Snapshots,
    log_bytes: compaction::LogBytes,
    /// Learners that the leader does not promote by itself: demoted voters and standbys.
    no_auto_promote: BTreeSet<NodeId>,
    /// Tick of the last message from each member.
    last_heard: BTreeMap<NodeId, u64>,
    dropped: BTreeMap<Dropped, u64>,
    contact: promise::Contact,
    /// On a leader: the commit indexes at the ticks of the last election timeout, oldest first.
    commits: VecDeque<Index>,
    /// On a leader: the commit index last sent to each member.
    sent_commit: BTreeMap<NodeId, Index>,
    /// Whether clients read the state of this replica, or wait for it.
    has_readers: bool,
    /// Other replicas that have no readers, according to their last message.
    without_readers: BTreeSet<NodeId>,
    /// The log lacks entries that a leader assumes here. This replica does not vote until it
    /// restarts.
    distrusted: bool,
    /// Whether the disk is almost full.
    low_disk_space: bool,
    /// Other replicas whose last message said that their disk is almost full.
    low_disks: BTreeSet<NodeId>,
    /// The longest read lease that is safe with the election timeout of each other replica, in
    /// milliseconds.
    lease_limits: BTreeMap<NodeId, u64>,

    /// Counts changes of `timeout_key`. Each change draws a new election timeout.
    timeout_epoch: u64,
    /// Term, role and leader.
    timeout_key: (Term, StateRole, NodeId),
    /// The values that [`Effects::changed`] last reported.
    announced: (Role, Term, NodeId, ConfState),
}

impl<L: LogStore> Core<L> {
    /// Starts from the state in `log`. Returns an error if the log, the hard state and the
    /// configuration contradict each other.
    pub fn new(config: CoreConfig, log: L, logger: Logger) -> Result<Self, StartError> {
        let initial = log.initial_state();
        let reader = log.reader();
        check_start(&config, &initial, &reader)?;
        let raft_config = raft_config(&config, initial.applied);
        let view = LogView::new(reader.clone(), &initial);
        let node = RawNode::new(&raft_config, view, &logger)
            .map_err(|e| StartError::Config(e.to_string()))?;
        let conf = convert::sorted(&initial.conf);
        let mut core = Self {
            reads: read::Reads::new(config.node, config.boot_nonce),
            snapshots: snapshots::Snapshots::new(initial.applied),
            log_bytes: compaction::LogBytes::default(),
            config,
            logger,
            node,
            log,
            reader,
            effects: Effects::default(),
            ticks: 0,
            unpersisted: VecDeque::new(),
            durable_term: initial.hard_state.term,
            synced: 0,
            installing: None,
            snapshot_floor: initial.applied,
            applied: initial.applied,
            flushed: 0,
            announced: (Role::Follower, initial.hard_state.term, 0, conf.clone()),
            conf,
            waiting: VecDeque::new(),
            waiting_bytes: 0,
            proposed_at: None,
            transfer: None,
            no_auto_promote: BTreeSet::new(),
            last_heard: BTreeMap::new(),
            dropped: BTreeMap::new(),
            contact: promise::Contact::default(),
            commits: VecDeque::new(),
            sent_commit: BTreeMap::new(),
            has_readers: true,
            without_readers: BTreeSet::new(),
            distrusted: false,
            low_disk_space: false,
            low_disks: BTreeSet::new(),
            lease_limits: BTreeMap::new(),
            timeout_epoch: 0,
            timeout_key: (0, StateRole::Follower, 0),
            initial,
        };
        core.after_raft();
        Ok(core)
    }

    /// Returns the apply side, for the owner of the state machine. It starts at the applied index
    /// found at boot.
    pub fn applier(&self) -> Applier {
        Applier::new(&self.initial)
    }

    /// Advances the time by one tick: sends heartbeats, starts elections and checks deadlines.
    pub fn tick(&mut self) {
        self.ticks += 1;
        let leads = self.leads();
        // Campaigning is unsafe in three cases. During an install, `hup` would read entries that
        // the log no longer has. A single voter becomes leader at once, and raft-rs asserts that
        // its log is durable. A log that lost its end must not win.
        let installing = self.installing.is_some() && !mutant::on("election_during_install");
        let may_campaign = !installing && !self.campaign_unsafe() && !self.distrusted;
        if leads || may_campaign {
            self.node.tick();
            self.after_raft();
        }
        self.send_commit_to_all();
        self.note_quorum();
        self.tick_transfer();
        self.leave_to_faster_disks();
        self.tick_membership();
        self.tick_snapshots();
    }

    /// Returns the replica's view of its group.
    pub fn status(&self) -> Status {
        let raft = &self.node.raft;
        let mut progress = Vec::new();
        let mut caught_up = Vec::new();
        if self.leads() {
            progress
                .extend(raft.prs().iter().map(|(id, pr)| (*id, pr.matched, self.is_healthy(*id))));
            progress.sort_unstable();
            caught_up
                .extend(self.conf.learners.iter().copied().filter(|node| self.is_caught_up(*node)));
        }
        Status {
            node: self.config.node,
            role: self.role(),
            learner: self.conf.learners.contains(&self.config.node),
            term: raft.term,
            leader: raft.leader_id,
            commit: raft.raft_log.committed,
            applied: self.applied,
            first: self.reader.first_index(),
            last: raft.raft_log.last_index(),
            conf: self.conf.clone(),
            progress,
            caught_up,
            transferred: self.has_transferred(),
            lease_max_ms: self.lease_max_ms(),
            lacks_disk_space: self.leads() && self.lacks_disk_space(),
        }
    }

    /// Returns the number of dropped messages by reason.
    pub fn dropped(&self) -> &BTreeMap<Dropped, u64> {
        &self.dropped
    }

    /// Returns whether this replica refuses to vote until it restarts, because its log lacks
    /// entries that a leader assumes here.
    pub fn is_distrusted(&self) -> bool {
        self.distrusted
    }

    /// Returns whether an fsync is in progress. Proposals are packed until it ends.
    pub fn is_syncing(&self) -> bool {
        !self.unpersisted.is_empty()
    }

    /// Returns the highest acknowledged index of a follower, and the next index to send.
    #[cfg(test)]
    pub(crate) fn progress_of(&self, node: NodeId) -> Option<(Index, Index)> {
        self.node.raft.prs().get(node).map(|progress| (progress.matched, progress.next_idx))
    }

    fn role(&self) -> Role {
        match self.node.raft.state {
            StateRole::Follower => Role::Follower,
            StateRole::PreCandidate | StateRole::Candidate => Role::Candidate,
            StateRole::Leader => Role::Leader,
        }
    }

    fn leads(&self) -> bool {
        self.node.raft.state == StateRole::Leader
    }

    fn leader(&self) -> NodeId {
        self.node.raft.leader_id
    }

    /// Returns whether this replica is the only voter, and has entries that are not durable.
    fn campaign_unsafe(&self) -> bool {
        let log = &self.node.raft.raft_log;
        self.node.raft.prs().is_singleton() && !self.leads() && log.persisted < log.last_index()
    }

    fn is_healthy(&self, node: NodeId) -> bool {
        let fresh = |tick: &u64| self.ticks - tick <= self.config.election_ticks;
        node == self.config.node || self.last_heard.get(&node).is_some_and(fresh)
    }

    /// Replaces the election timeout after a call into raft-rs. Every such call may draw one from
    /// `thread_rng`, which is not reproducible. The new timeout changes with the term, role or
    /// leader, so that two candidates that split a vote campaign at different times the next time.
    fn after_raft(&mut self) {
        let raft = &self.node.raft;
        let key = (raft.term, raft.state, raft.leader_id);
        if key != self.timeout_key {
            self.timeout_key = key;
            self.timeout_epoch += 1;
        }
        let spread = self.config.election_ticks;
        let mix = |value: u64| SplitMix64::new(value).next_u64();
        let drawn = mix(mix(self.config.timeout_seed ^ mix(self.config.node)) ^ self.timeout_epoch)
            % spread;
        self.node
            .raft
            .set_randomized_election_timeout(to_ticks(self.config.election_ticks + drawn));
        if let Some(snapshot) = self.node.raft.raft_log.unstable_snapshot() {
            let index = snapshot.get_metadata().index;
            if self.installing != Some(index) {
                slog::info!(self.logger, "installing a snapshot"; "index" => index);
            }
            self.installing = Some(index);
            self.snapshot_floor = self.snapshot_floor.max(index);
        }
    }

    fn announce(&mut self) {
        let now = (self.role(), self.node.raft.term, self.leader());
        let (role, term, leader, conf) = &self.announced;
        if now != (*role, *term, *leader) || self.conf != *conf {
            self.announced = (now.0, now.1, now.2, self.conf.clone());
            self.effects.changed = true;
        }
    }
}

fn raft_config(config: &CoreConfig, applied: Index) -> raft::Config {
    raft::Config {
        id: config.node,
        election_tick: to_ticks(config.election_ticks),
        heartbeat_tick: to_ticks(config.heartbeat_ticks),
        applied,
        // 0 would mean one entry per message.
        max_size_per_msg: limits::MESSAGE_BYTES_MAX,
        max_inflight_msgs: limits::MESSAGES_INFLIGHT_MAX,
        max_uncommitted_size: limits::UNCOMMITTED_BYTES_MAX,
        max_committed_size_per_ready: limits::COMMITTED_BYTES_PER_READY_MAX,
        // An isolated leader steps down. An isolated follower does not depose the leader when
        // it returns.
        check_quorum: true,
        pre_vote: true,
        // raft-rs would add entries to a waiting message without any limit. The outbox packs
        // messages into frames.
        batch_append: false,
        skip_bcast_commit: config.lazy_commit,
        // raft-rs' lease reads count ticks, and a suspended process does not notice that time
        // passes.
        read_only_option: raft::ReadOnlyOption::Safe,
        ..raft::Config::default()
    }
}

fn to_ticks(ticks: u64) -> usize {
    usize::try_from(ticks).unwrap_or(usize::MAX)
}

/// The process must end after an error of the log.
pub(crate) type Fatal = LogError;
