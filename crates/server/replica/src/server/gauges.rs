//! Gauges that show the current state of a replica. They are updated each time the metrics are
//! exported.

use raftgrid_raft_driver::{Role, Status};
use raftgrid_telemetry::Registry;

use crate::server::replica::Replica;

impl Replica {
    /// Updates the gauges in `registry`. May block, because it sometimes counts rows.
    pub fn sample(&self, registry: &Registry) {
        let status = self.handle.status();
        sample_group(registry, &status, self.flushed_index());
        sample_peers(registry, &status);
        self.sample_queues(registry);
        self.row_counts.sample(registry, &*self.views, &*self.reads.clock);
        let (low, free_bytes) = self.proposals.disk_space.latest();
        let gauge = |name: &str, help: &str, value: f64| registry.gauge(name, help, &[]).set(value);
        gauge(
            "raftgrid_disk_free_bytes",
            "free bytes of the disk of the data directory",
            free_bytes as f64,
        );
        gauge(
            "raftgrid_disk_low_state",
            "1: the disk is almost full and new data is refused",
            f64::from(u8::from(low)),
        );
        let help = "artifacts with a missing or corrupt file on this disk that is not repaired yet";
        gauge("raftgrid_corrupt_artifacts_count", help, self.artifacts.corrupt.count() as f64);
        let help = "how long the current fsync of the raft log has been running; 0: there is none";
        gauge("raftgrid_log_fsync_age_seconds", help, self.handle.fsync_age().as_secs_f64());
        let age_ms = self.reads.staleness.age_ms(self.reads.clock.boottime_ms());
        let help = "time since this replica heard from the leader, or as the leader from a quorum";
        gauge("raftgrid_contact_age_seconds", help, age_ms as f64 / 1e3);
    }

    fn sample_queues(&self, registry: &Registry) {
        let (clients, peers) = self.handle.queued();
        let (events, waiters) = self.change_feed.counts();
        let depths = [
            ("raft_clients", clients),
            ("raft_peers", peers),
            ("leader_loops", self.leader.queued()),
            ("forwarded_proposals", self.proposals.pool.queued()),
            ("follower_reads", self.reads.waiting()),
            ("waiters", waiters),
        ];
        for (queue, depth) in depths {
            let help = "items in an internal queue of the replica";
            registry
                .gauge("raftgrid_queue_depth_count", help, &[("queue", queue)])
                .set(depth as f64);
        }
        let help = "entries in the change feed";
        registry.gauge("raftgrid_change_feed_entries_count", help, &[]).set(events as f64);
    }
}

fn sample_group(registry: &Registry, status: &Status, flushed: u64) {
    let roles = [
        ("leader", status.role == Role::Leader),
        ("candidate", status.role == Role::Candidate),
        ("follower", status.role == Role::Follower && !status.learner),
        ("learner", status.role == Role::Follower && status.learner),
    ];
    for (role, active) in roles {
        let help = "1 for the current role of this replica";
        registry
            .gauge("raftgrid_role_state", help, &[("role", role)])
            .set(f64::from(u8::from(active)));
    }
    let figures = [
        ("raftgrid_term", "term of the raft group", status.term),
        ("raftgrid_leader_id", "id of the leader that this replica knows; 0: none", status.leader),
        ("raftgrid_commit_index", "highest index known to be committed", status.commit),
        ("raftgrid_applied_index", "highest index applied to the tables", status.applied),
        ("raftgrid_flushed_index", "highest index whose rows are durable in the tables", flushed),
        ("raftgrid_log_first_index", "first index in the log", status.first),
        ("raftgrid_log_last_index", "last index in the log", status.last),
        (
            "raftgrid_voters_count",
            "voters of the configuration applied here",
            status.conf.voters.len() as u64,
        ),
        (
            "raftgrid_learners_count",
            "learners of the configuration applied here",
            status.conf.learners.len() as u64,
        ),
    ];
    for (name, help, value) in figures {
        registry.gauge(name, help, &[]).set(value as f64);
    }
}

/// Only the leader knows its peers. On a follower, these metrics have no values.
fn sample_peers(registry: &Registry, status: &Status) {
    let others = status.progress.iter().filter(|(node, _, _)| *node != status.node);
    let figures: Vec<(String, f64, f64)> = others
        .map(|(node, matched, active)| {
            let lag = status.last.saturating_sub(*matched) as f64;
            (node.to_string(), lag, f64::from(u8::from(*active)))
        })
        .collect();
    let labels: Vec<[(&str, &str); 1]> =
        figures.iter().map(|(node, _, _)| [("peer", node.as_str())]).collect();
    let values = |pick: fn(&(String, f64, f64)) -> f64| -> Vec<(&[(&str, &str)], f64)> {
        labels
            .iter()
            .zip(&figures)
            .map(|(labels, figure)| (labels.as_slice(), pick(figure)))
            .collect()
    };
    registry.sampled(
        "raftgrid_peer_lag_entries",
        "leader only: entries that a replica lacks",
        &values(|it| it.1),
    );
    registry.sampled(
        "raftgrid_peer_active_state",
        "leader only: 1 if the replica was heard recently",
        &values(|it| it.2),
    );
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lag_is_shown_only_for_current_peers_of_the_leader() {
        let registry = Registry::new();
        let mut status = Status { node: 1, role: Role::Leader, last: 100, ..Status::default() };
        status.progress = vec![(1, 100, true), (2, 90, true), (3, 40, false)];
        sample_peers(&registry, &status);
        let text = registry.exposition();
        assert!(text.contains("raftgrid_peer_lag_entries{peer=\"3\"} 60.0\n"), "{text}");
        assert!(
            text.contains("raftgrid_peer_active_state{peer=\"3\"} 0.0\n")
                && !text.contains("peer=\"1\""),
            "{text}"
        );
        status.progress = vec![(1, 100, true), (2, 100, true)];
        sample_peers(&registry, &status);
        let text = registry.exposition();
        assert!(
            text.contains("raftgrid_peer_lag_entries{peer=\"2\"} 0.0\n")
                && !text.contains("peer=\"3\""),
            "{text}"
        );
        sample_peers(&registry, &Status::default());
        assert!(!registry.exposition().contains("peer=\""), "a follower knows no lag");
    }
}
