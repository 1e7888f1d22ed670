//! What an endpoint remembers about the leader.

use raftgrid_proto::v1::{FormedQuorum, PollQuorumRequest, PollQuorumResponse};

use crate::requests::is_newer;

/// An endpoint follows one term at a time. It tells the leader of that term about its newest
/// quorum, and from then on accepts no quorum from an earlier leader.
#[derive(Debug, Default)]
pub struct Session {
    term: u64,
    delivered: Option<FormedQuorum>,
    /// Whether the leader of `term` has got `delivered`.
    is_established: bool,
}

impl Session {
    /// If not, the leader has ignored the last poll.
    pub fn is_established(&self) -> bool {
        self.is_established
    }

    /// Fills in the fields `term` and `delivered`. Call it before each attempt.
    pub fn prepare(&self, poll: &mut PollQuorumRequest) {
        poll.term = self.term;
        poll.delivered = self.delivered.as_ref().filter(|_| !self.is_established).cloned().into();
    }

    /// Takes the response to `poll`, and returns the quorum that the member may get.
    pub fn accept(
        &mut self,
        poll: &PollQuorumRequest,
        response: PollQuorumResponse,
    ) -> Option<FormedQuorum> {
        if poll.term != self.term {
            return None;
        }
        self.is_established = response.term == self.term;
        if !self.is_established {
            // A leader confirms its term before it returns it. So only another cluster has a lower
            // one.
            if response.term < self.term {
                self.delivered = None;
            }
            self.term = response.term;
            return None;
        }
        let quorum = response.quorum.into_option()?;
        if is_newer(&quorum, self.delivered.as_ref()) {
            self.delivered = Some(quorum.clone());
        }
        Some(quorum)
    }
}
