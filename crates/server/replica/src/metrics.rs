//! Counters and histograms that the parts of a replica update.

use raftgrid_os::clock::Clock;
use raftgrid_telemetry::{Counter, Histogram, Registry};

use crate::ports::CallError;

/// Buckets of durations, in seconds.
const SECONDS: &[f64] = &[
    0.000_1, 0.000_25, 0.000_5, 0.001, 0.002_5, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5,
    5.0, 10.0,
];
/// Buckets of the number of reads in a request.
const READS: &[f64] = &[1.0, 2.0, 4.0, 8.0, 16.0, 32.0, 64.0, 128.0, 256.0, 1024.0];

pub(crate) fn seconds(microseconds: u64) -> f64 {
    microseconds as f64 / 1e6
}

/// The linearizable reads that are confirmed in the same way.
#[derive(Clone, Debug)]
pub(crate) struct ReadMetrics {
    seconds: Histogram,
    failed: Counter,
}

impl ReadMetrics {
    /// Counts a finished read.
    pub(crate) fn record(&self, clock: &dyn Clock, started_us: u64, served: bool) {
        if served {
            self.seconds.observe(seconds(clock.monotonic_us().saturating_sub(started_us)));
        } else {
            self.failed.inc();
        }
    }
}

/// The replica's metrics. Clones share them.
#[derive(Clone, Debug)]
pub(crate) struct Metrics {
    registry: Registry,
    propose_seconds: Histogram,
    /// Batches that were forwarded to the leader.
    pub(crate) forwarded: Counter,
    /// Duration of a step of the controllers, with the changes that it followed.
    pub(crate) leader_step_seconds: Histogram,
    /// Reads of the leader, confirmed by a quorum.
    pub(crate) quorum_reads: ReadMetrics,
    /// Reads of a follower, confirmed by the leader.
    pub(crate) follower_reads: ReadMetrics,
    pub(crate) lease_reads: Counter,
    pub(crate) local_reads: Counter,
    pub(crate) reads_per_index_request: Histogram,
    pub(crate) index_requests_ok: Counter,
    pub(crate) index_requests_failed: Counter,
}

impl Metrics {
    pub(crate) fn new(registry: &Registry) -> Self {
        let reads_by = |by: &str| ReadMetrics {
            seconds: registry.histogram(
                "raftgrid_read_seconds",
                "duration of linearizable reads, confirmed by a quorum (on the leader) or by \
                 the leader (on a follower)",
                &[("by", by)],
                SECONDS,
            ),
            failed: registry.counter(
                "raftgrid_reads_failed_total",
                "linearizable reads that failed",
                &[("by", by)],
            ),
        };
        let index_requests = |outcome: &str| {
            let help = "requests of a follower for a read index";
            registry.counter("raftgrid_read_questions_total", help, &[("outcome", outcome)])
        };
        let plain = |name: &str, help: &str| registry.counter(name, help, &[]);
        Self {
            registry: registry.clone(),
            propose_seconds: registry.histogram(
                "raftgrid_propose_seconds",
                "duration from a proposal on the leader to its applied reply",
                &[],
                SECONDS,
            ),
            forwarded: plain(
                "raftgrid_proposals_forwarded_total",
                "batches of commands forwarded to the leader",
            ),
            leader_step_seconds: registry.histogram(
                "raftgrid_leader_step_seconds",
                "duration of a step of the controllers",
                &[],
                SECONDS,
            ),
            quorum_reads: reads_by("quorum"),
            follower_reads: reads_by("leader"),
            lease_reads: plain(
                "raftgrid_lease_reads_total",
                "reads served under the read lease of the leader",
            ),
            local_reads: plain("raftgrid_local_reads_total", "local reads, without confirmation"),
            reads_per_index_request: registry.histogram(
                "raftgrid_reads_per_question_count",
                "reads that one request for a read index serves",
                &[],
                READS,
            ),
            index_requests_ok: index_requests("ok"),
            index_requests_failed: index_requests("failed"),
        }
    }

    /// Counts a finished proposal of the leader.
    pub(crate) fn proposed(&self, elapsed_us: u64, error: Option<&CallError>) {
        match error {
            None => self.propose_seconds.observe(seconds(elapsed_us)),
            Some(error) => {
                let help = "proposals that were not applied or have an unknown outcome, by reason";
                let labels = [("reason", reason(error))];
                self.registry.counter("raftgrid_proposals_refused_total", help, &labels).inc();
            }
        }
    }
}

fn reason(error: &CallError) -> &'static str {
    match error {
        CallError::NotLeader { .. } => "not_leader",
        CallError::Unavailable(_) => "unavailable",
        CallError::Busy(_) => "busy",
        CallError::Full(_) => "full",
        CallError::Unknown => "unknown",
        CallError::Invalid(_) => "invalid",
        CallError::Precondition(_)
        | CallError::NotCaughtUp(_)
        | CallError::OtherGroup(_)
        | CallError::TokenInvalid(_) => "precondition",
        CallError::StaleLease(_) => "stale_lease",
        CallError::AlreadyExists(_) => "already_exists",
        CallError::NotFound(_) => "not_found",
        CallError::Internal(_) => "internal",
    }
}
