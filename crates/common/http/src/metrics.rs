//! Metrics of the HTTP port.

use raftgrid_telemetry::{Counter, Registry};

#[derive(Clone)]
pub(crate) struct Metrics {
    registry: Registry,
    /// Connections closed without a response because too many were open.
    pub(crate) refused: Counter,
}

impl Metrics {
    pub(crate) fn new(registry: &Registry) -> Self {
        let help = "HTTP connections closed without a response because too many were open";
        Self {
            registry: registry.clone(),
            refused: registry.counter("raftgrid_http_connections_refused_total", help, &[]),
        }
    }

    /// Counts a response. The number of routes is fixed, so the labels are bounded.
    pub(crate) fn answered(&self, route: &'static str, status: u16) {
        let labels = [("route", route), ("status", &status.to_string())];
        self.registry
            .counter("raftgrid_http_requests_total", "HTTP requests, by route and status", &labels)
            .inc();
    }
}
