//! The upgrade of the cluster.
//!
//! Once every member, including learners, is connected and supports a newer version, the leader
//! proposes `SetClusterVersion`. A replica that applied a version that it doesn't support would
//! have to stop. So a missing member delays the upgrade. The current version is part of the
//! replicated state.

use raftgrid_raft_driver::{ConfState, NodeId, PeerVersions};

/// Delay until an upgrade is proposed again, in milliseconds.
const RETRY_MS: u64 = 1_000;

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
    pub(crate) fn next_proposal(
        &mut self,
        now_ms: u64,
        current: u64,
        leader: NodeId,
        conf: &ConfState,
    ) -> Option<u64> {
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
        assert_eq!(
            upgrade.next_proposal(0, 1, 1, &group),
            None,
            "the learner runs an older program"
        );
        drop(old);
        assert_eq!(upgrade.next_proposal(0, 1, 1, &group), None, "the learner's stream ended");
        let _new = versions.register(3, 5);
        assert_eq!(
            upgrade.next_proposal(0, 1, 1, &group),
            Some(2),
            "the newest version that all support"
        );
        assert_eq!(
            upgrade.next_proposal(RETRY_MS - 1, 1, 1, &group),
            None,
            "it was proposed recently"
        );
        assert_eq!(upgrade.retry_at_ms(), Some(RETRY_MS));
        assert_eq!(
            upgrade.next_proposal(RETRY_MS, 1, 1, &group),
            Some(2),
            "the proposal may have been lost"
        );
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
    fn a_limited_leader_proposes_nothing_and_a_single_replica_proposes_at_once() {
        let (mut limited, versions) = upgrade(1);
        let _two = versions.register(2, 2);
        assert_eq!(limited.next_proposal(0, 1, 1, &conf(&[1, 2], &[])), None);
        assert!(!limited.is_possible());
        let (mut alone, _) = upgrade(2);
        assert_eq!(alone.next_proposal(0, 1, 1, &conf(&[1], &[])), Some(2));
    }
}
