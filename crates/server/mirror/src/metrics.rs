//! Metrics of the mirror. On followers, the gauges are 0.

use raftgrid_telemetry::{Counter, Gauge, Registry};

#[derive(Clone)]
pub(crate) struct Metrics {
    /// Artifacts that are completely mirrored: sent by this process, or already at the destination.
    pub(crate) sent: Counter,
    pub(crate) found: Counter,
    /// Artifacts that were deleted before they were mirrored.
    pub(crate) gone: Counter,
    pub(crate) failed: Counter,
    /// Bytes of the artifacts that were mirrored or failed.
    pub(crate) mirrored_bytes: Counter,
    pub(crate) failed_bytes: Counter,
    /// Bytes that were sent, including parts of failed uploads.
    pub(crate) sent_bytes: Counter,
    pub(crate) aborted: Counter,
    pending: Gauge,
    pending_bytes: Gauge,
    failing: Gauge,
}

impl Metrics {
    pub(crate) fn new(registry: &Registry) -> Self {
        let turns = |outcome: &str| {
            let help = "processed artifacts by outcome: sent, found at the destination, gone \
                        from the cluster, failed";
            registry.counter("raftgrid_mirror_artifacts_total", help, &[("outcome", outcome)])
        };
        let counter = |name: &str, help: &str| registry.counter(name, help, &[]);
        let gauge = |name: &str, help: &str| registry.gauge(name, help, &[]);
        Self {
            sent: turns("sent"),
            found: turns("found"),
            gone: turns("gone"),
            failed: turns("failed"),
            mirrored_bytes: counter(
                "raftgrid_mirror_mirrored_bytes_total",
                "bytes of mirrored artifacts",
            ),
            failed_bytes: counter(
                "raftgrid_mirror_failed_bytes_total",
                "bytes of artifacts that could not be mirrored, counted for each attempt",
            ),
            sent_bytes: counter("raftgrid_mirror_sent_bytes_total", "bytes sent to the mirror"),
            aborted: counter(
                "raftgrid_mirror_uploads_aborted_total",
                "unfinished uploads that were aborted",
            ),
            pending: gauge(
                "raftgrid_mirror_pending_count",
                "artifacts that wait to be mirrored; 0 on followers",
            ),
            pending_bytes: gauge(
                "raftgrid_mirror_pending_bytes",
                "bytes of artifacts that wait to be mirrored; 0 on followers",
            ),
            failing: gauge(
                "raftgrid_mirror_failing_state",
                "1 if the last attempt failed, with the cause in the log; 0 on followers",
            ),
        }
    }

    pub(crate) fn pending(&self, (artifacts, bytes): (usize, u64)) {
        self.pending.set(artifacts as f64);
        self.pending_bytes.set(bytes as f64);
    }

    pub(crate) fn failing(&self, failing: bool) {
        self.failing.set(f64::from(u8::from(failing)));
    }
}
