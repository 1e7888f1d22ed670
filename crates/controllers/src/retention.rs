//! Deletes artifacts: uploads that were never committed, expired logs and shard states, and the
//! second phase of every deletion. Proposes DeleteArtifact.
//!
//! The state machine decides which gradients of old rounds are no longer needed (crate `manifest`,
//! `commands/retention.rs`). They arrive here as DELETING, like artifacts that a user deleted. The
//! replicas delete the bytes of a DELETING artifact when they see its row. The row is removed after
//! `DELETE_CONFIRM_MS`. That time counts from the row, so that elections don't prolong it. A replica
//! that was offline meanwhile finds fragments without a row when it scrubs, and deletes them.

use raftgrid_proto::v1::{Command_oneof_kind, DeleteArtifact};

use crate::limits::{DELETE_CONFIRM_MS, DELETIONS_PER_STEP_MAX, RETRY_PAUSE_MS};
use crate::outbox::{Outbox, Subject};
use crate::step_context::StepContext;
use crate::timers::Timers;
use crate::types::Millis;
use crate::view::{Removal, View};

#[derive(Debug, Default)]
pub(crate) struct Retention {
    /// Cluster time at which an artifact expires.
    expiries: Timers<u64>,
    /// Cluster time at which the second phase of a deletion is due.
    confirms: Timers<u64>,
}

impl Retention {
    pub(crate) fn on_artifact(&mut self, view: &View, artifact: u64) {
        self.expiries.clear(&artifact);
        self.confirms.clear(&artifact);
        match view.removal.get(&artifact).map(|(removal, _)| removal) {
            Some(Removal::Expires(at)) => self.expiries.set(artifact, *at),
            Some(Removal::Deleting(since)) => self.confirms.set(artifact, since.saturating_add(DELETE_CONFIRM_MS)),
            None => {}
        }
    }

    pub(crate) fn step(&mut self, context: &StepContext<'_>, outbox: &mut Outbox) {
        let now = context.cluster_ms();
        for (timers, confirmed) in [(&mut self.expiries, false), (&mut self.confirms, true)] {
            for (at, artifact) in timers.pop_due(now).into_iter().enumerate() {
                // Retry until the row has changed.
                timers.set(artifact, now + RETRY_PAUSE_MS);
                delete(outbox, at, artifact, confirmed);
            }
        }
    }

    pub(crate) fn next_wake(&self, context: &StepContext<'_>) -> Option<Millis> {
        [self.expiries.next(), self.confirms.next()].into_iter().flatten().min().map(|at| context.local(at))
    }
}

/// Proposes a deletion unless this step already handled `DELETIONS_PER_STEP_MAX` artifacts. `at` is
/// the artifact's index among those handled.
fn delete(outbox: &mut Outbox, at: usize, artifact_id: u64, confirmed: bool) {
    let subject = Subject::Artifact(artifact_id);
    if at < DELETIONS_PER_STEP_MAX && outbox.is_free(&subject) {
        let delete = DeleteArtifact { artifact_id, confirmed, ..DeleteArtifact::default() };
        outbox.put(subject, Command_oneof_kind::delete_artifact(delete));
    }
}
