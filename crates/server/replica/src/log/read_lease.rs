//! The leader's read lease. After a quorum has confirmed the leader, no other leader can be elected
//! for a while. Until then, the leader answers reads without asking again. Decision 0014 in `docs`
//! explains why this is safe, and what it assumes of clocks.
//!
//! A lease starts *before* the quorum is asked, by a clock that continues while the machine is
//! suspended. It is valid for one term and one configuration, and ends when the leader starts to
//! transfer leadership.

use raftgrid_raft_driver::{ConfState, Role, Status, Term};

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ReadLease {
    term: Term,
    conf: ConfState,
    until_ms: u64,
}

impl ReadLease {
    /// Returns the lease for a quorum read that started at `started_ms`, or `None` if leadership or
    /// the configuration changed during the read. `before` and `after` are the status at its start
    /// and end.
    pub(crate) fn granted(
        before: &Status,
        after: &Status,
        started_ms: u64,
        lease_ms: u64,
    ) -> Option<Self> {
        let lease = Self {
            term: before.term,
            conf: before.conf.clone(),
            until_ms: started_ms.saturating_add(lease_ms),
        };
        (lease.matches_status(before) && lease.matches_status(after)).then_some(lease)
    }

    pub(crate) fn is_valid(&self, status: &Status, now_ms: u64) -> bool {
        self.matches_status(status) && now_ms < self.until_ms
    }

    /// Returns the lease that ends later. A newer term counts more.
    pub(crate) fn newest(self, other: Option<Self>) -> Self {
        other
            .filter(|other| (other.term, other.until_ms) > (self.term, self.until_ms))
            .unwrap_or(self)
    }

    fn matches_status(&self, status: &Status) -> bool {
        status.role == Role::Leader
            && status.term == self.term
            && status.conf == self.conf
            && !status.conf.is_joint()
            && !status.transferred
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn leading(term: Term) -> Status {
        let conf = ConfState { voters: vec![1, 2, 3], ..ConfState::default() };
        Status { node: 1, role: Role::Leader, term, leader: 1, conf, ..Status::default() }
    }

    #[test]
    fn a_lease_starts_with_the_quorum_read_and_expires() {
        let lease = ReadLease::granted(&leading(3), &leading(3), 1_000, 150)
            .expect("leadership did not change");
        assert!(lease.is_valid(&leading(3), 1_149));
        assert!(!lease.is_valid(&leading(3), 1_150));
    }

    #[test]
    fn anything_that_could_elect_another_leader_ends_it() {
        let lease = ReadLease::granted(&leading(3), &leading(3), 0, 150)
            .expect("leadership did not change");
        let follower = Status { role: Role::Follower, ..leading(3) };
        let transferred = Status { transferred: true, ..leading(3) };
        let mut changed = leading(3);
        changed.conf.voters.push(4);
        let mut joint = leading(3);
        joint.conf.voters_outgoing = vec![1, 2, 4];
        for other in [follower, transferred, changed, joint, leading(4)] {
            assert!(!lease.is_valid(&other, 1), "{other:?}");
            assert_eq!(ReadLease::granted(&leading(3), &other, 0, 150), None, "{other:?}");
        }
        assert_eq!(
            ReadLease::granted(&leading(2), &leading(3), 0, 150),
            None,
            "it lost and regained leadership"
        );
    }

    #[test]
    fn a_late_answer_does_not_shorten_a_newer_lease() {
        let lease = |started| {
            ReadLease::granted(&leading(3), &leading(3), started, 150)
                .expect("leadership did not change")
        };
        assert_eq!(lease(10).newest(Some(lease(60))), lease(60));
        assert_eq!(lease(60).newest(Some(lease(10))), lease(60));
        let next = ReadLease::granted(&leading(4), &leading(4), 20, 150)
            .expect("leadership did not change");
        assert_eq!(
            next.clone().newest(Some(lease(60))),
            next,
            "the other lease is of an earlier term"
        );
    }
}
