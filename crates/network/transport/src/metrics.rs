//! Metrics of the streams between replicas.

use raftgrid_raft_driver::NodeId;
use raftgrid_telemetry::{Counter, Gauge, Registry};

/// Clones share the same metrics. The default ones are not exported.
#[derive(Clone)]
pub(crate) struct Metrics {
    registry: Registry,
    pub(crate) snapshot_bytes_in: Counter,
    pub(crate) snapshot_bytes_out: Counter,
    /// Refused streams: wrong cluster, node, store or certificate.
    pub(crate) refused: Counter,
}

/// Connections to this process that failed before any stream began: without a certificate, with an
/// untrusted one, without TLS, or given up by the caller.
pub fn handshakes_failed(registry: &Registry) -> Counter {
    registry.counter(
        "raftgrid_peer_handshakes_failed_total",
        "connections that did not get past the handshake: no certificate, an untrusted one, no TLS",
        &[],
    )
}

/// Metrics of the Raft messages to one peer.
#[derive(Clone)]
pub(crate) struct LinkMetrics {
    pub(crate) messages: Counter,
    pub(crate) bytes: Counter,
    /// Messages that did not fit into the outbox, or were in it when the stream broke.
    pub(crate) dropped: Counter,
    pub(crate) waiting: Gauge,
}

impl Default for Metrics {
    fn default() -> Self {
        Self::new(&Registry::new())
    }
}

impl Metrics {
    pub(crate) fn new(registry: &Registry) -> Self {
        let help = "bytes of snapshots received from and sent to other replicas";
        let snapshot = |direction| {
            registry.counter("raftgrid_snapshot_bytes_total", help, &[("direction", direction)])
        };
        Self {
            registry: registry.clone(),
            snapshot_bytes_in: snapshot("in"),
            snapshot_bytes_out: snapshot("out"),
            refused: registry.counter(
                "raftgrid_peer_streams_refused_total",
                "peer streams refused: wrong cluster, node, store or certificate",
                &[],
            ),
        }
    }

    /// Returns the metrics for one peer. There are at most `PEERS_MAX`.
    pub(crate) fn link(&self, to: NodeId) -> LinkMetrics {
        let to = to.to_string();
        let registry = &self.registry;
        let counter = |name: &str, help: &str| registry.counter(name, help, &[("peer", &to)]);
        LinkMetrics {
            messages: counter("raftgrid_peer_messages_sent_total", "raft messages sent, by peer"),
            bytes: counter(
                "raftgrid_peer_bytes_sent_total",
                "bytes of raft messages sent, by peer",
            ),
            dropped: counter(
                "raftgrid_peer_messages_not_sent_total",
                "raft messages dropped: the outbox was full, or the stream broke",
            ),
            waiting: registry.gauge(
                "raftgrid_peer_outbox_messages_count",
                "raft messages waiting to be sent, by peer",
                &[("peer", &to)],
            ),
        }
    }
}
