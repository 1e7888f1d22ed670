//! Metrics of the driver. The core has none: the runner records them.

use std::collections::BTreeMap;

use raftgrid_telemetry::{Counter, Histogram, Registry};

use crate::core::Dropped;

/// Bucket bounds of durations in seconds, from a fast fsync to an election timeout on a slow
/// network.
const SECONDS: &[f64] = &[
    0.000_05, 0.000_1, 0.000_25, 0.000_5, 0.001, 0.002_5, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5,
    1.0, 2.5, 5.0,
];
/// Bucket bounds of batch sizes, in entries.
const ENTRIES: &[f64] =
    &[1.0, 2.0, 4.0, 8.0, 16.0, 32.0, 64.0, 128.0, 256.0, 512.0, 1024.0, 4096.0];

/// Handles of the driver's metrics. Clones share the values.
#[derive(Clone, Debug)]
pub(crate) struct Metrics {
    registry: Registry,
    /// Duration of one fsync of the log.
    pub(crate) fsync_seconds: Histogram,
    /// Duration of one turn of the raft thread, without its wait for input.
    pub(crate) turn_seconds: Histogram,
    /// Duration of one job of the apply thread.
    pub(crate) apply_seconds: Histogram,
    /// Entries in one call of `StateMachine::apply`.
    pub(crate) apply_batch_entries: Histogram,
    pub(crate) snapshots_made: Counter,
    pub(crate) snapshots_failed: Counter,
    pub(crate) snapshots_installed: Counter,
    pub(crate) snapshots_sent: Counter,
    pub(crate) snapshots_not_sent: Counter,
    /// Messages of peers dropped because the inbox was full.
    pub(crate) peer_inbox_full: Counter,
    /// Calls of clients refused because the inbox was full.
    pub(crate) client_inbox_full: Counter,
}

impl Metrics {
    pub(crate) fn new(registry: &Registry) -> Self {
        let seconds = |name: &str, help: &str| registry.histogram(name, help, &[], SECONDS);
        let made = |outcome: &str| {
            let help = "snapshots that this replica made, or failed to make, by outcome";
            registry.counter("raftgrid_snapshots_made_total", help, &[("outcome", outcome)])
        };
        let sent = |outcome: &str| {
            let help = "snapshots sent to other replicas, by outcome";
            registry.counter("raftgrid_snapshots_sent_total", help, &[("outcome", outcome)])
        };
        Self {
            registry: registry.clone(),
            fsync_seconds: seconds("raftgrid_log_fsync_seconds", "one fsync of the raft log"),
            turn_seconds: seconds(
                "raftgrid_raft_turn_seconds",
                "one turn of the raft thread, without its wait for input",
            ),
            apply_seconds: seconds("raftgrid_apply_seconds", "one job of the apply thread"),
            apply_batch_entries: registry.histogram(
                "raftgrid_apply_batch_entries",
                "entries applied in one call of the state machine",
                &[],
                ENTRIES,
            ),
            snapshots_made: made("ok"),
            snapshots_failed: made("failed"),
            snapshots_installed: registry.counter(
                "raftgrid_snapshots_installed_total",
                "snapshots of other replicas that this replica installed",
                &[],
            ),
            snapshots_sent: sent("ok"),
            snapshots_not_sent: sent("failed"),
            peer_inbox_full: dropped(registry, "inbox_full"),
            client_inbox_full: registry.counter(
                "raftgrid_client_inbox_full_total",
                "calls refused because the inbox of the raft thread was full",
                &[],
            ),
        }
    }

    /// Counts the messages dropped since `counted`, and updates `counted`.
    pub(crate) fn note_dropped(
        &self,
        counted: &mut BTreeMap<Dropped, u64>,
        now: &BTreeMap<Dropped, u64>,
    ) {
        for (reason, count) in now {
            let before = counted.insert(*reason, *count).unwrap_or(0);
            if *count > before {
                dropped(&self.registry, reason.name()).inc_by(count - before);
            }
        }
    }
}

fn dropped(registry: &Registry, reason: &str) -> Counter {
    let help = "raft messages of other replicas that this replica dropped, by reason";
    registry.counter("raftgrid_peer_messages_dropped_total", help, &[("reason", reason)])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dropped_messages_are_counted_once_by_reason() {
        let registry = Registry::new();
        let metrics = Metrics::new(&registry);
        let mut counted = BTreeMap::new();
        let mut now = BTreeMap::from([(Dropped::NonMember, 2)]);
        metrics.note_dropped(&mut counted, &now);
        metrics.note_dropped(&mut counted, &now);
        now.insert(Dropped::NonMember, 5);
        now.insert(Dropped::LostLog, 1);
        metrics.note_dropped(&mut counted, &now);
        let text = registry.exposition();
        for line in [
            "{reason=\"non_member\"} 5\n",
            "{reason=\"lost_log\"} 1\n",
            "{reason=\"inbox_full\"} 0\n",
        ] {
            assert!(
                text.contains(&format!("raftgrid_peer_messages_dropped_total{line}")),
                "{line}: {text}"
            );
        }
    }
}
