//! The HTTP port of this worker, with metrics and health checks.

use std::sync::{Arc, OnceLock};

use raftgrid_config::{Settings, SettingsError};
use raftgrid_http::{HttpServer, HttpServerError, Site, Unhealthy};
use raftgrid_telemetry::{sample_process, Registry};
use raftgrid_worker::clock::boottime_ms;
use raftgrid_worker::Monitor;
use slog::{info, Logger};

/// Any free port on the loopback.
const FREE_PORT: &str = "127.0.0.1:0";

/// Where the HTTP port listens, as host:port.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum HttpPlan {
    Off,
    /// The worker doesn't start without this address.
    Required(String),
    /// If it is in use, the worker takes a free port, because several workers may share a machine.
    Preferred(String),
}

pub(crate) fn plan(settings: &Settings) -> Result<HttpPlan, SettingsError> {
    let address = settings.get("http_addr").unwrap_or_default();
    if matches!(address, "off" | "") {
        return Ok(HttpPlan::Off);
    }
    if !address.rsplit_once(':').is_some_and(|(host, port)| !host.is_empty() && port.parse::<u16>().is_ok()) {
        return Err(settings.bad("http_addr", "expected HOST:PORT, or off"));
    }
    let address = address.to_owned();
    Ok(if settings.given("http_addr") { HttpPlan::Required(address) } else { HttpPlan::Preferred(address) })
}

/// Opens the port, unless it is turned off.
pub(crate) fn open(
    plan: &HttpPlan,
    site: &Arc<WorkerSite>,
    logger: &Logger,
) -> Result<Option<HttpServer>, HttpServerError> {
    let start = |address: &str| HttpServer::start(address, site.clone(), &site.registry);
    let server = match plan {
        HttpPlan::Off => return Ok(None),
        HttpPlan::Required(address) => start(address.as_str())?,
        HttpPlan::Preferred(address) => start(address.as_str()).or_else(|_| start(FREE_PORT))?,
    };
    info!(logger, "serving metrics and health checks"; "http_addr" => %server.address());
    Ok(Some(server))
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
    use crate::options::KEYS;

    fn planned(address: Option<&str>) -> Result<HttpPlan, String> {
        let flags: Vec<_> = address.iter().map(|address| ("http_addr", Some((*address).to_owned()))).collect();
        let settings = Settings::load(KEYS, None, "NONE_", std::iter::empty(), &flags).expect("valid settings");
        plan(&settings).map_err(|error| error.to_string())
    }

    #[test]
    fn the_port_is_on_the_loopback_unless_it_is_moved_or_turned_off() {
        assert_eq!(planned(None), Ok(HttpPlan::Preferred("127.0.0.1:30052".to_owned())));
        assert_eq!(planned(Some("0.0.0.0:9")), Ok(HttpPlan::Required("0.0.0.0:9".to_owned())));
        assert_eq!(planned(Some("off")), Ok(HttpPlan::Off));
        assert!(planned(Some("9")).unwrap_err().contains("HOST:PORT"));
    }

    #[test]
    fn a_second_worker_takes_a_free_port_unless_its_address_is_required() {
        let (site, logger) = (Arc::new(WorkerSite::default()), raftgrid_telemetry::silent());
        let opened = |plan: HttpPlan| open(&plan, &site, &logger).map(|server| server.expect("not turned off"));
        let first = opened(HttpPlan::Required(FREE_PORT.to_owned())).expect("a free port");
        let second = opened(HttpPlan::Preferred(first.address().to_string())).expect("another port");
        assert!(second.address() != first.address() && second.address().ip().is_loopback());
        assert!(opened(HttpPlan::Required(first.address().to_string())).is_err());
    }
}
