//! The HTTP port of this replica, with the HTTP API, metrics and health checks.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::Result;
use parking_lot::Mutex;
use raftgrid_api::Services;
use raftgrid_config::{Settings, SettingsError};
use raftgrid_http::{HttpServer, HttpServerError, Site, Unhealthy};
use raftgrid_http_api::{EtcdSite, Gateway, GatewayConfig};
use raftgrid_peer_rpc::ReplacedPeers;
use raftgrid_replica::Replica;
use raftgrid_rpc::channel::is_loopback;
use raftgrid_rpc::grpcio::Environment;
use raftgrid_rpc::tls::Tls;
use raftgrid_telemetry::{sample_process, Registry};
use slog::{info, warn, Logger};

use crate::addresses::{host, local_address, reachable};
use crate::plan::Plan;

/// Time without a turn after which the raft thread counts as stuck. It takes a turn at least
/// once per tick.
const STUCK_AFTER: Duration = Duration::from_secs(30);
/// Duration of an fsync after which the disk counts as hanging.
const FSYNC_STUCK_AFTER: Duration = Duration::from_secs(5);

/// The configuration of the HTTP port.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct HttpPlan {
    /// host:port, or `None` for no port.
    pub address: Option<String>,
    /// The address was configured, so the replica does not start without it. If the default address
    /// is in use, the replica starts without an HTTP port, because several replicas may share a
    /// machine.
    pub required: bool,
    /// Whether the port uses the replica's certificate.
    pub https: bool,
}

/// Reads the HTTP address from the settings. `client_tls`: whether the client port has TLS.
pub(crate) fn plan(settings: &Settings, client_tls: bool) -> Result<HttpPlan, SettingsError> {
    let required = settings.given("http_addr");
    let address: String = settings.need("http_addr", "http-addr")?;
    if matches!(address.as_str(), "off" | "") {
        return Ok(HttpPlan { address: None, required, https: false });
    }
    if !address.rsplit_once(':').is_some_and(|(host, port)| !host.is_empty() && port.parse::<u16>().is_ok()) {
        return Err(settings.bad("http_addr", "expected HOST:PORT, or off"));
    }
    let insecure: bool = settings.parse("insecure")?.unwrap_or(false);
    let https = !is_loopback(&address) && (client_tls || !insecure);
    if https && !crate::tls::given(settings) {
        let cause = "only loopback addresses are allowed without certificates; set tls.cert, tls.key and tls.ca \
                     (gridctl cluster certs creates them), or give --insecure";
        return Err(settings.bad("http_addr", cause));
    }
    Ok(HttpPlan { address: Some(address), required, https })
}

/// Returns where clients reach the port, if that is known.
pub(crate) fn url(plan: &Plan) -> Option<String> {
    let address = plan.http.address.as_deref()?;
    let (_, port) = address.rsplit_once(':').filter(|(_, port)| *port != "0")?;
    let known = [address, &plan.advertised_client].into_iter().find(|address| !reachable(address).is_empty())?;
    Some(format!("{}://{}:{port}", if plan.http.https { "https" } else { "http" }, host(known)))
}

/// Opens the port, if one is configured.
pub(crate) fn open(
    plan: &Plan,
    env: &Arc<Environment>,
    replica: Arc<Replica>,
    services: Services,
    (tls, replaced): (Option<Arc<Tls>>, ReplacedPeers),
    logger: &Logger,
) -> Result<Option<HttpServer>> {
    let Some(address) = &plan.http.address else { return Ok(None) };
    let registry = &plan.driver.metrics;
    let site = Arc::new(ReplicaSite {
        registry: registry.clone(),
        replica,
        services,
        tls: tls.clone(),
        replaced,
        health: Health::new(),
        url: url(plan),
    });
    let gateway = Gateway::new(GatewayConfig {
        env: env.clone(),
        client_addr: local_address(&plan.client_addr),
        client_tls: tls.clone().filter(|_| plan.access.client_tls),
        https: tls.filter(|_| plan.http.https),
        without_token: plan.access.http_rule(address, &plan.client_addr),
        files: raftgrid_dashboard::FILES.iter().map(|file| (file.path, file.content_type, file.content)).collect(),
        site: site.clone(),
    });
    match HttpServer::start_with(address, site, Some(Arc::new(gateway)), registry) {
        Ok(server) => {
            info!(logger, "serving the HTTP API, metrics and health checks"; "http_addr" => %server.address(), "https" => plan.http.https);
            Ok(Some(server))
        }
        Err(error @ HttpServerError::Listen { .. }) if !plan.http.required => {
            warn!(logger, "the default HTTP port is in use, no metrics are served; set --http-addr"; "cause" => %error);
            Ok(None)
        }
        Err(error) => Err(error.into()),
    }
}

/// Updates the gauges of the replica and its process, for `/metrics` and `Stats`. May block.
pub(crate) fn sample(registry: &Registry, replica: &Replica, tls: Option<&Tls>) {
    replica.sample(registry);
    sample_process(registry);
    if let Some(tls) = tls {
        let help = "until the certificate of the Raft port, or one above it, ends";
        registry.gauge("raftgrid_peer_certificate_left_seconds", help, &[]).set(tls.left_s() as f64);
        let help = "1 if the files of the certificate have changed and can't be used";
        registry
            .gauge("raftgrid_peer_certificate_refused_state", help, &[])
            .set(f64::from(u8::from(tls.refuses_files())));
    }
}

struct ReplicaSite {
    registry: Registry,
    replica: Arc<Replica>,
    services: Services,
    tls: Option<Arc<Tls>>,
    replaced: ReplacedPeers,
    health: Health,
    url: Option<String>,
}

impl EtcdSite for ReplicaSite {
    fn ready(&self) -> Result<(), Unhealthy> {
        Site::ready(self)
    }

    fn http_urls(&self) -> BTreeMap<u64, String> {
        let recorded = self.replica.members().unwrap_or_default().into_iter().map(|row| (row.node_id, row.http_url));
        let own = self.url.clone().map(|url| (self.replica.node(), url));
        recorded.filter(|(_, url)| !url.is_empty()).chain(own).collect()
    }
}

impl Site for ReplicaSite {
    fn metrics(&self) -> String {
        sample(&self.registry, &self.replica, self.tls.as_deref());
        self.services.sample();
        self.registry.exposition()
    }

    fn healthy(&self) -> Result<(), Unhealthy> {
        self.health.check(&self.replica)
    }

    fn ready(&self) -> Result<(), Unhealthy> {
        self.replica.ready().map_err(|cause| match self.replaced.all() {
            replaced if replaced.is_empty() => cause,
            replaced => Unhealthy(format!(
                "{cause}; replicas that run without the data they acknowledged: {replaced:?}; if they have created a new \
                 cluster, stop them, because this replica has the older data"
            )),
        })
    }
}

/// Notices a replica that hangs, for `/healthz` and the watchdog of systemd.
pub(crate) struct Health {
    /// Turns of the raft thread, and the time at which the number last changed.
    turns: Mutex<(u64, Instant)>,
}

impl Health {
    pub(crate) fn new() -> Self {
        Self { turns: Mutex::new((0, Instant::now())) }
    }

    pub(crate) fn check(&self, replica: &Replica) -> Result<(), Unhealthy> {
        let now = (replica.handle().turns(), Instant::now());
        let mut last = self.turns.lock();
        if last.0 != now.0 {
            *last = now;
        }
        health(now.1.duration_since(last.1), replica.handle().fsync_age())
    }
}

/// `idle`: time since the last turn of the raft thread. `fsync`: age of the running fsync.
fn health(idle: Duration, fsync: Duration) -> Result<(), Unhealthy> {
    // The disk comes first, because the raft thread may wait for it.
    if fsync >= FSYNC_STUCK_AFTER {
        return Err(Unhealthy(format!(
            "an fsync of the raft log has not ended for {} s; check the disk",
            fsync.as_secs()
        )));
    }
    if idle >= STUCK_AFTER {
        return Err(Unhealthy(format!("the raft thread has made no step for {} s", idle.as_secs())));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::options::KEYS;

    fn planned(flags: &[(&'static str, &str)]) -> Result<HttpPlan, String> {
        let flags: Vec<_> = flags.iter().map(|(key, value)| (*key, Some((*value).to_owned()))).collect();
        let settings = Settings::load(KEYS, None, "NONE_", std::iter::empty(), &flags).map_err(|it| it.to_string())?;
        plan(&settings, false).map_err(|error| error.to_string())
    }

    #[test]
    fn the_port_can_be_changed_or_turned_off_and_is_loopback_only_by_default() {
        let default = planned(&[]).unwrap();
        assert_eq!((default.address.as_deref(), default.required), (Some("127.0.0.1:30051"), false));
        let moved = planned(&[("http_addr", "[::1]:9")]).unwrap();
        assert_eq!((moved.address.as_deref(), moved.required), (Some("[::1]:9"), true));
        assert_eq!(planned(&[("http_addr", "off")]).unwrap().address, None);
        assert!(planned(&[("http_addr", "0.0.0.0:9")]).unwrap_err().contains("--insecure"));
        assert!(!planned(&[("http_addr", "0.0.0.0:9"), ("insecure", "true")]).unwrap().https);
        assert!(planned(&[("http_addr", "0.0.0.0:9"), ("tls.cert", "a.pem")]).unwrap().https);
        assert!(!planned(&[("tls.cert", "a.pem")]).unwrap().https);
        assert!(planned(&[("http_addr", "9")]).unwrap_err().contains("HOST:PORT"));
    }

    #[test]
    fn a_hanging_fsync_is_reported_within_seconds() {
        let after = |idle: u64, fsync: u64| health(Duration::from_secs(idle), Duration::from_secs(fsync));
        assert_eq!(after(5, 1), Ok(()));
        assert!(after(0, 5).unwrap_err().0.contains("check the disk"));
        assert!(after(30, 30).unwrap_err().0.contains("check the disk"));
        assert!(after(30, 0).unwrap_err().0.contains("raft thread"));
    }
}
