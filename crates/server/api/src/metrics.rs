//! Metrics of the services.

use std::time::Instant;

use grpcio::RpcStatusCode;
use raftgrid_telemetry::{Counter, Histogram, Registry};

/// Bucket bounds for durations, in seconds. Long polls take up to 30 seconds.
const SECONDS: &[f64] =
    &[0.000_25, 0.000_5, 0.001, 0.002_5, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 5.0, 30.0];

/// Clones share the metrics.
#[derive(Clone)]
pub(crate) struct Metrics {
    registry: Registry,
    pub(crate) uploaded_bytes: Counter,
    pub(crate) downloaded_bytes: Counter,
    pub(crate) forwarded: Counter,
}

/// Metrics of one unary method.
#[derive(Clone)]
pub(crate) struct MethodMetrics {
    registry: Registry,
    method: String,
    served: Counter,
    seconds: Histogram,
}

impl Metrics {
    pub(crate) fn new(registry: &Registry) -> Self {
        let plain = |name: &str, help: &str| registry.counter(name, help, &[]);
        Self {
            registry: registry.clone(),
            uploaded_bytes: plain(
                "raftgrid_upload_bytes_total",
                "bytes of gradients, models and artifacts from clients",
            ),
            downloaded_bytes: plain(
                "raftgrid_download_bytes_total",
                "bytes of models and artifacts to clients",
            ),
            forwarded: plain("raftgrid_calls_forwarded_total", "calls forwarded to the leader"),
        }
    }

    /// Returns the metrics of the method with this path.
    pub(crate) fn method(&self, path: &str) -> MethodMetrics {
        let method = path.strip_prefix("/raftgrid.v1.").unwrap_or(path).to_owned();
        let served = calls(&self.registry, &method, "OK");
        let help = "unary calls of clients, forwarded ones included, by method";
        let seconds =
            self.registry.histogram("raftgrid_call_seconds", help, &[("method", &method)], SECONDS);
        MethodMetrics { registry: self.registry.clone(), method, served, seconds }
    }

    /// Sets the number of open streams by kind.
    pub(crate) fn open(&self, kinds: &[(&str, usize)]) {
        for (kind, count) in kinds {
            let help = "open uploads, downloads, watches and forwarded calls";
            self.registry
                .gauge("raftgrid_streams_open_count", help, &[("kind", kind)])
                .set(*count as f64);
        }
    }
}

impl MethodMetrics {
    /// Records a call that was answered with this status code.
    pub(crate) fn record(&self, started: Instant, code: RpcStatusCode) {
        self.seconds.observe(started.elapsed().as_secs_f64());
        if code == RpcStatusCode::OK {
            self.served.inc();
        } else {
            calls(&self.registry, &self.method, &code_name(code)).inc();
        }
    }
}

fn calls(registry: &Registry, method: &str, code: &str) -> Counter {
    let help = "unary calls of clients, by method and status";
    registry.counter("raftgrid_calls_total", help, &[("method", method), ("code", code)])
}

/// Returns `UNAVAILABLE` for the code that is displayed as `14-UNAVAILABLE`.
pub(crate) fn code_name(code: RpcStatusCode) -> String {
    let text = code.to_string();
    text.split_once('-').map_or(text.clone(), |(_, name)| name.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn calls_are_counted_by_method_and_status() {
        let registry = Registry::new();
        let method = Metrics::new(&registry).method("/raftgrid.v1.TaskService/GetTask");
        method.record(Instant::now(), RpcStatusCode::OK);
        method.record(Instant::now(), RpcStatusCode::RESOURCE_EXHAUSTED);
        method.record(Instant::now(), RpcStatusCode::RESOURCE_EXHAUSTED);
        let text = registry.exposition();
        for line in [
            "raftgrid_calls_total{method=\"TaskService/GetTask\",code=\"OK\"} 1\n",
            "raftgrid_calls_total{method=\"TaskService/GetTask\",code=\"RESOURCE_EXHAUSTED\"} 2\n",
            "raftgrid_call_seconds_count{method=\"TaskService/GetTask\"} 3\n",
        ] {
            assert!(text.contains(line), "{line} is not in {text}");
        }
    }
}
