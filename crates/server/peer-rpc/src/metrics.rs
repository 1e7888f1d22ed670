//! Metrics of the transfers of fragments.

use raftgrid_telemetry::{Counter, Registry};

/// Clones share the same metrics. The default ones are not exported.
#[derive(Clone, Default)]
pub(crate) struct Metrics {
    pub(crate) fragment_bytes_in: Counter,
    pub(crate) fragment_bytes_out: Counter,
}

impl Metrics {
    pub(crate) fn new(registry: &Registry) -> Self {
        let help = "bytes of fragments received from and sent to other replicas";
        let bytes = |direction| {
            registry.counter("raftgrid_fragment_bytes_total", help, &[("direction", direction)])
        };
        Self { fragment_bytes_in: bytes("in"), fragment_bytes_out: bytes("out") }
    }
}
