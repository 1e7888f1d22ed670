//! Deletes artifacts: uploads that were never committed, expired logs and shard states, and the
//! second phase of every deletion. Proposes DeleteArtifact.
//!
//! The state machine decides which gradients of old rounds are no longer needed (crate
//! `state-machine`, `commands/training/round_retention.rs`). They arrive here as DELETING, like
//! artifacts that a user deleted. The replicas delete the bytes of a DELETING artifact when they
//! see its row. The row is removed after `DELETE_CONFIRM_MS`. That time counts from the row, so
//! that elections don't prolong it. A replica that was offline meanwhile finds fragments without a
//! row when it scrubs, and deletes them.

use raftgrid_proto::v1::{Command_oneof_kind, DeleteArtifact};

use crate::limits::{
    DELETE_CONFIRM_MS, DELETIONS_PAUSE_MS, DELETIONS_PER_STEP_MAX, REFUSED_EXPIRY_PAUSE_MS,
    RETRY_PAUSE_MS,
};
use crate::outbox::{Outbox, Subject, Verdict};
use crate::step_context::StepContext;
use crate::timers::Timers;
use crate::types::Millis;
use crate::view::{Removal, View};

#[derive(Debug, Default)]
pub(crate) struct ArtifactExpiry {
    /// Cluster time at which an artifact expires.
    expiries: Timers<u64>,
    /// Cluster time at which the second phase of a deletion is due.
    confirms: Timers<u64>,
    /// Cluster time before which nothing is proposed, because the last step reached its limit.
    paused_until: u64,
}

impl ArtifactExpiry {
    pub(crate) fn on_artifact(&mut self, view: &View, artifact: u64) {
        self.expiries.clear(&artifact);
        self.confirms.clear(&artifact);
        match view.removal.get(&artifact).map(|(removal, _)| removal) {
            Some(Removal::Expires(at)) => self.expiries.set(artifact, *at),
            Some(Removal::Deleting(since)) => {
                self.confirms.set(artifact, since.saturating_add(DELETE_CONFIRM_MS))
            }
            None => {}
        }
    }

    /// A live task may need an artifact long after its expiry. Such artifacts must neither fill the
    /// log nor take the turns of the others.
    pub(crate) fn on_reply(&mut self, context: &StepContext<'_>, artifact: u64, verdict: &Verdict) {
        if let (Verdict::Refused(_), Some(at)) = (verdict, self.expiries.get(&artifact)) {
            self.expiries.set(artifact, at.max(context.cluster_ms() + REFUSED_EXPIRY_PAUSE_MS));
        }
    }

    pub(crate) fn step(&mut self, context: &StepContext<'_>, outbox: &mut Outbox) {
        let now = context.cluster_ms();
        if now < self.paused_until {
            return;
        }
        for (timers, confirmed) in [(&mut self.expiries, false), (&mut self.confirms, true)] {
            // The others keep their times, so they come first in the next step.
            let due: Vec<u64> = timers.due(now).take(DELETIONS_PER_STEP_MAX).copied().collect();
            if due.len() == DELETIONS_PER_STEP_MAX {
                self.paused_until = now + DELETIONS_PAUSE_MS;
            }
            for artifact_id in due {
                // Retry until the row has changed.
                timers.set(artifact_id, now + RETRY_PAUSE_MS);
                let subject = Subject::Artifact(artifact_id);
                if outbox.is_free(&subject) {
                    let delete =
                        DeleteArtifact { artifact_id, confirmed, ..DeleteArtifact::default() };
                    outbox.put(subject, Command_oneof_kind::delete_artifact(delete));
                }
            }
        }
    }

    pub(crate) fn next_wake(&self, context: &StepContext<'_>) -> Option<Millis> {
        let next = [self.expiries.next(), self.confirms.next()].into_iter().flatten().min();
        next.map(|at| context.local(at.max(self.paused_until)))
    }
}
