//! The HTTP port of this worker, with metrics and health checks.

use std::sync::{Arc, OnceLock};

use raftgrid_http::{HttpServer, HttpServerError, Site, Unhealthy};
use raftgrid_os::clock::boottime_ms;
use raftgrid_telemetry::{Registry, sample_process};
use raftgrid_worker::Monitor;
use slog::{Logger, info};

/// Any free port on the loopback.
const FREE_PORT: &str = "127.0.0.1:0";

/// Opens the port. If an address that is not `required` is in use, the worker takes a free port,
/// because several workers may share a machine.
pub(crate) fn open(
    address: &str,
    required: bool,
    site: &Arc<WorkerSite>,
    logger: &Logger,
) -> Result<HttpServer, HttpServerError> {
    let start = |address: &str| HttpServer::start(address, site.clone(), &site.registry);
    let server =
        start(address).or_else(|error| if required { Err(error) } else { start(FREE_PORT) })?;
    info!(logger, "serving metrics and health checks"; "http_addr" => %server.address());
    Ok(server)
}

#[derive(Default)]
pub(crate) struct WorkerSite {
    /// Metrics of the process, the port and gossip.
    pub registry: Registry,
    /// Empty while the worker starts.
    monitor: OnceLock<Arc<Monitor>>,
}

impl WorkerSite {
    pub(crate) fn on_started(&self, monitor: Arc<Monitor>) {
        self.monitor.get_or_init(|| monitor);
    }
}

impl Site for WorkerSite {
    fn metrics(&self) -> String {
        sample_process(&self.registry);
        let mut text = self.registry.exposition();
        text.extend(self.monitor.get().map(|monitor| monitor.metrics(boottime_ms())));
        text
    }

    fn healthy(&self) -> Result<(), Unhealthy> {
        self.monitor.get().map_or(Ok(()), |monitor| monitor.healthy(boottime_ms()))
    }

    fn ready(&self) -> Result<(), Unhealthy> {
        self.monitor.get().ok_or_else(|| Unhealthy("the worker is starting".to_owned()))?.ready()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_second_worker_takes_a_free_port_unless_its_address_is_required() {
        let site = Arc::new(WorkerSite::default());
        let logger = raftgrid_telemetry::silent();
        let opened = |address: &str, required| open(address, required, &site, &logger);
        let first = opened(FREE_PORT, true).expect("a free port");
        let second = opened(&first.address().to_string(), false).expect("another port");
        assert!(second.address() != first.address() && second.address().ip().is_loopback());
        assert!(opened(&first.address().to_string(), true).is_err());
    }
}
