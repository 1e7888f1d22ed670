//! The heartbeats that the leader doesn't have yet.

use std::collections::BTreeSet;
use std::mem::take;

use raftgrid_torchft_quorum::limits::MEMBERS_MAX;

#[derive(Default)]
pub(crate) struct Heartbeats {
    members: BTreeSet<String>,
    /// Whether a call has got its quorum since the last `take_due`.
    has_quorum: bool,
}

impl Heartbeats {
    pub(crate) fn hear(&mut self, member: String) {
        if self.members.len() < MEMBERS_MAX {
            self.members.insert(member);
        }
    }

    /// The leader counts a request as a heartbeat of its member.
    pub(crate) fn note_request(&mut self, member: &str) {
        self.members.remove(member);
    }

    pub(crate) fn note_quorum(&mut self) {
        self.has_quorum = true;
    }

    /// Returns the members for the next poll, or `None` if no poll is needed. A poll without
    /// members checks that the leader answers. A recent quorum makes that check unnecessary.
    pub(crate) fn take_due(&mut self) -> Option<BTreeSet<String>> {
        let has_quorum = take(&mut self.has_quorum);
        Some(take(&mut self.members)).filter(|members| !members.is_empty() || !has_quorum)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_quorum_replaces_only_one_poll() {
        let mut heartbeats = Heartbeats::default();
        heartbeats.hear("a".to_owned());
        heartbeats.note_request("a");
        heartbeats.note_quorum();
        assert_eq!([heartbeats.take_due(), heartbeats.take_due()], [None, Some(BTreeSet::new())]);
    }

    #[test]
    fn a_member_without_a_request_is_reported_while_others_get_quorums() {
        let mut heartbeats = Heartbeats::default();
        heartbeats.hear("a".to_owned());
        heartbeats.hear("b".to_owned());
        heartbeats.note_request("a");
        heartbeats.note_quorum();
        assert_eq!(heartbeats.take_due(), Some(BTreeSet::from(["b".to_owned()])));
    }
}
