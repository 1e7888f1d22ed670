//! The inputs that all controllers share in one step: time, settings and rows.

use crate::clock::ClusterClock;
use crate::config::Config;
use crate::types::Millis;
use crate::view::View;

/// Does not change during a step.
#[derive(Clone, Copy)]
pub(crate) struct StepContext<'a> {
    /// The leader's clock.
    pub(crate) now: Millis,
    pub(crate) config: &'a Config,
    pub(crate) view: &'a View,
    pub(crate) clock: &'a ClusterClock,
}

impl StepContext<'_> {
    pub(crate) fn cluster_ms(&self) -> u64 {
        self.clock.at(self.now)
    }

    /// Returns the time since a cluster time. An outage of the whole cluster doesn't count.
    pub(crate) fn elapsed_ms(&self, since_ms: u64) -> u64 {
        self.clock.elapsed(self.now, since_ms)
    }

    /// Converts a cluster time to the leader's clock.
    pub(crate) fn local(&self, cluster_ms: u64) -> Millis {
        self.clock.local(self.now, cluster_ms)
    }
}
