//! Cluster versions of the other replicas, and the upgrade of the cluster.
//!
//! Each stream to another replica begins with the newest cluster version that the sender supports.
//! The report counts while the stream is open. Once every member, including learners, is connected
//! and supports a newer version, the leader proposes `SetClusterVersion`. A replica that applied a
//! version that it doesn't support would have to stop. So a missing member delays the upgrade, and
//! a replica that is too old is refused later and gets no more messages.
//!
//! Nothing here is durable. The current version is part of the replicated state.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use parking_lot::Mutex;
use raftgrid_raft_driver::{ConfState, NodeId};

/// Delay until an upgrade is proposed again, in milliseconds.
const RETRY_MS: u64 = 1_000;

#[derive(Default)]
struct Streams {
    /// Number of the newest stream.
    last: u64,
    /// The reported version by node and number of the stream.
    reported: BTreeMap<(NodeId, u64), u64>,
    /// Nodes that were refused and not accepted since.
    refused: BTreeSet<NodeId>,
}

impl Streams {
    /// Returns the versions that `node` reported on its open streams.
    fn reported_by(&self, node: NodeId) -> impl Iterator<Item = u64> + '_ {
        self.reported.range((node, 0)..=(node, u64::MAX)).map(|(_, version)| *version)
    }
}

struct Shared {
    streams: Mutex<Streams>,
    /// Version of the replicated state here.
    current: AtomicU64,
    /// Whether `Streams::refused` has any node. It is read for each message that is sent.
    any_refused: AtomicBool,
    on_change: Box<dyn Fn() + Send + Sync>,
}

/// The cluster versions that other replicas support. Clones share it.
#[derive(Clone)]
pub struct PeerVersions {
    shared: Arc<Shared>,
}

/// Keeps a reported version valid. Drop it when the stream ends.
pub struct VersionGuard {
    versions: PeerVersions,
    key: (NodeId, u64),
}

impl PeerVersions {
    /// `on_change` is called whenever a stream begins or ends. It must not block.
    pub fn new(on_change: impl Fn() + Send + Sync + 'static) -> Self {
        let shared = Shared {
            streams: Mutex::default(),
            current: AtomicU64::new(0),
            any_refused: AtomicBool::new(false),
            on_change: Box::new(on_change),
        };
        Self { shared: Arc::new(shared) }
    }

    /// Records the version that `node` reports on a new stream. The node was accepted.
    pub fn register(&self, node: NodeId, version: u64) -> VersionGuard {
        let key = {
            let mut streams = self.shared.streams.lock();
            streams.last += 1;
            let key = (node, streams.last);
            streams.reported.insert(key, version);
            streams.refused.remove(&node);
            self.shared.any_refused.store(!streams.refused.is_empty(), Ordering::Relaxed);
            key
        };
        (self.shared.on_change)();
        VersionGuard { versions: self.clone(), key }
    }

    /// Records that a stream of `node` was refused because its program doesn't support the current
    /// version.
    pub fn mark_refused(&self, node: NodeId) {
        let mut streams = self.shared.streams.lock();
        streams.refused.insert(node);
        self.shared.any_refused.store(true, Ordering::Relaxed);
    }

    /// Whether `node` was refused and must get no messages. An open stream counts more than a
    /// refusal, because another process could have used the node's id.
    pub fn is_refused(&self, node: NodeId) -> bool {
        if !self.shared.any_refused.load(Ordering::Relaxed) {
            return false;
        }
        let streams = self.shared.streams.lock();
        streams.refused.contains(&node) && streams.reported_by(node).next().is_none()
    }

    /// Returns the cluster version of the state that is applied here. A replica that supports only
    /// older versions must be refused.
    pub fn current(&self) -> u64 {
        self.shared.current.load(Ordering::Relaxed)
    }

    /// Sets the version of the applied state. Called by the apply thread.
    pub fn set_current(&self, version: u64) {
        self.shared.current.store(version, Ordering::Relaxed);
    }

    /// Returns the version that `node` supports, or `None` if it has no open stream to this
    /// replica. Of several streams the lowest version counts, because some may belong to an earlier
    /// process.
    pub fn reported_by(&self, node: NodeId) -> Option<u64> {
        self.shared.streams.lock().reported_by(node).min()
    }
}

impl Drop for VersionGuard {
    fn drop(&mut self) {
        self.versions.shared.streams.lock().reported.remove(&self.key);
        (self.versions.shared.on_change)();
    }
}

/// Decides when the leader proposes a newer cluster version.
pub(crate) struct VersionUpgrade {
    /// Newest version that this replica may run.
    newest: u64,
    versions: PeerVersions,
    /// Last known version of the replicated state. It never falls.
    current: u64,
    proposed_at_ms: Option<u64>,
}

impl VersionUpgrade {
    pub(crate) fn new(newest: u64, versions: PeerVersions) -> Self {
        Self { newest, versions, current: 0, proposed_at_ms: None }
    }

    /// Whether this replica supports a newer version than the current one.
    pub(crate) fn is_possible(&self) -> bool {
        self.current < self.newest
    }

    /// Returns the version to propose now, if any. `leader` is this replica.
    pub(crate) fn next_proposal(&mut self, now_ms: u64, current: u64, leader: NodeId, conf: &ConfState) -> Option<u64> {
        self.current = current;
        if self.proposed_at_ms.is_some_and(|at| now_ms < at + RETRY_MS) {
            return None;
        }
        let version = self.common_version(leader, conf).filter(|version| *version > current)?;
        self.proposed_at_ms = Some(now_ms);
        Some(version)
    }

    /// Returns when to call `next_proposal` again even if no version changes, because the last
    /// proposal may have been lost.
    pub(crate) fn retry_at_ms(&self) -> Option<u64> {
        self.proposed_at_ms.filter(|_| self.is_possible()).map(|at| at + RETRY_MS)
    }

    /// Returns the newest version that all members support, or `None` if one is not connected.
    fn common_version(&self, leader: NodeId, conf: &ConfState) -> Option<u64> {
        let members = [&conf.voters, &conf.voters_outgoing, &conf.learners, &conf.learners_next];
        let others = members.into_iter().flatten().filter(|node| **node != leader);
        others
            .map(|node| self.versions.reported_by(*node))
            .try_fold(self.newest, |common, reported| Some(common.min(reported?)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn conf(voters: &[NodeId], learners: &[NodeId]) -> ConfState {
        ConfState { voters: voters.to_vec(), learners: learners.to_vec(), ..ConfState::default() }
    }

    fn upgrade(newest: u64) -> (VersionUpgrade, PeerVersions) {
        let versions = PeerVersions::new(|| ());
        (VersionUpgrade::new(newest, versions.clone()), versions)
    }

    #[test]
    fn an_upgrade_needs_every_member_even_learners() {
        let (mut upgrade, versions) = upgrade(3);
        let group = conf(&[1, 2], &[3]);
        let _two = versions.register(2, 2);
        assert_eq!(upgrade.next_proposal(0, 1, 1, &group), None, "the learner is not connected");
        let old = versions.register(3, 1);
        assert_eq!(upgrade.next_proposal(0, 1, 1, &group), None, "the learner runs an older program");
        drop(old);
        assert_eq!(upgrade.next_proposal(0, 1, 1, &group), None, "the learner's stream ended");
        let _new = versions.register(3, 5);
        assert_eq!(upgrade.next_proposal(0, 1, 1, &group), Some(2), "the newest version that all support");
        assert_eq!(upgrade.next_proposal(RETRY_MS - 1, 1, 1, &group), None, "it was proposed recently");
        assert_eq!(upgrade.retry_at_ms(), Some(RETRY_MS));
        assert_eq!(upgrade.next_proposal(RETRY_MS, 1, 1, &group), Some(2), "the proposal may have been lost");
        assert_eq!(upgrade.next_proposal(9 * RETRY_MS, 2, 1, &group), None, "the upgrade is done");
    }

    #[test]
    fn leaving_voters_count_and_other_replicas_do_not() {
        let (mut upgrade, versions) = upgrade(2);
        let _two = versions.register(2, 2);
        let _not_a_member = versions.register(9, 1);
        let joint = ConfState { voters_outgoing: vec![1, 4], ..conf(&[1, 2], &[]) };
        assert_eq!(upgrade.next_proposal(0, 1, 1, &joint), None);
        assert_eq!(upgrade.next_proposal(0, 1, 1, &conf(&[1, 2], &[])), Some(2));
    }

    #[test]
    fn an_open_stream_of_an_earlier_process_delays_the_upgrade() {
        let (mut upgrade, versions) = upgrade(2);
        let earlier = versions.register(2, 1);
        let _new = versions.register(2, 2);
        assert_eq!(versions.reported_by(2), Some(1));
        assert_eq!(upgrade.next_proposal(0, 1, 1, &conf(&[1, 2], &[])), None);
        drop(earlier);
        assert_eq!(upgrade.next_proposal(0, 1, 1, &conf(&[1, 2], &[])), Some(2));
    }

    #[test]
    fn a_refused_replica_stays_refused_until_it_is_accepted() {
        let versions = PeerVersions::new(|| ());
        assert!(!versions.is_refused(2));
        versions.mark_refused(2);
        versions.mark_refused(3);
        assert!(versions.is_refused(2) && versions.is_refused(3) && !versions.is_refused(4));
        let _accepted = versions.register(2, 2);
        assert!(!versions.is_refused(2) && versions.is_refused(3));
    }

    #[test]
    fn an_open_stream_counts_more_than_a_refusal() {
        let versions = PeerVersions::new(|| ());
        let stream = versions.register(2, 2);
        versions.mark_refused(2);
        assert!(!versions.is_refused(2), "another process may have used its id");
        drop(stream);
        assert!(versions.is_refused(2), "the refused process may be the right one");
        let _again = versions.register(2, 2);
        assert!(!versions.is_refused(2));
    }

    #[test]
    fn a_limited_leader_proposes_nothing_and_a_single_replica_proposes_at_once() {
        let (mut limited, versions) = upgrade(1);
        let _two = versions.register(2, 2);
        assert_eq!(limited.next_proposal(0, 1, 1, &conf(&[1, 2], &[])), None);
        assert!(!limited.is_possible());
        let (mut alone, _) = upgrade(2);
        assert_eq!(alone.next_proposal(0, 1, 1, &conf(&[1], &[])), Some(2));
    }
}
