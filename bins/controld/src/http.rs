//! The HTTP port of this replica, with the HTTP API, metrics and health checks.

use std::collections::BTreeMap;
use std::sync::Arc;

use anyhow::Result;
use raftgrid_api::Services;
use raftgrid_http::{HttpServer, HttpServerError, Site, Unhealthy};
use raftgrid_http_api::{EtcdSite, Gateway, GatewayConfig, WithoutToken};
use raftgrid_replica::Replica;
use raftgrid_replica_settings::{AnonymousRule, StartupConfig, local_address};
use raftgrid_rpc::grpcio::Environment;
use raftgrid_rpc::tls::Tls;
use raftgrid_telemetry::{Registry, sample_process};
use raftgrid_transport::ReplacedPeers;
use slog::{Logger, info, warn};

/// Opens the port, if one is configured.
pub(crate) fn open(
    config: &StartupConfig,
    env: &Arc<Environment>,
    replica: Arc<Replica>,
    services: Services,
    (tls, replaced): (Option<Arc<Tls>>, ReplacedPeers),
    logger: &Logger,
) -> Result<Option<HttpServer>> {
    let Some(port) = &config.http else { return Ok(None) };
    let registry = &config.driver.metrics;
    let site = Arc::new(ReplicaSite {
        registry: registry.clone(),
        replica,
        services,
        tls: tls.clone(),
        replaced,
        url: port.url.clone(),
    });
    let gateway = Gateway::new(GatewayConfig {
        env: env.clone(),
        client_addr: local_address(&config.client_addr),
        client_tls: tls.clone().filter(|_| config.access.client_tls),
        https: tls.filter(|_| port.https),
        without_token: match config.access.http_rule(&port.address) {
            AnonymousRule::Nothing => WithoutToken::Refused,
            AnonymousRule::SameUser => WithoutToken::SameUser,
            AnonymousRule::Role(role) => WithoutToken::Role(role),
        },
        site: site.clone(),
    });
    match HttpServer::start_with(&port.address, site, Some(Arc::new(gateway)), registry) {
        Ok(server) => {
            info!(
                logger,
                "serving the HTTP API, metrics and health checks";
                "http_addr" => %server.address(),
                "https" => port.https
            );
            Ok(Some(server))
        }
        Err(error @ HttpServerError::Listen { .. }) if !port.required => {
            warn!(
                logger,
                "the default HTTP port is in use, no metrics are served; set --http-addr";
                "cause" => %error
            );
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
        registry
            .gauge("raftgrid_peer_certificate_left_seconds", help, &[])
            .set(tls.left_s() as f64);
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
    url: Option<String>,
}

impl EtcdSite for ReplicaSite {
    fn ready(&self) -> Result<(), Unhealthy> {
        Site::ready(self)
    }

    fn http_urls(&self) -> BTreeMap<u64, String> {
        let recorded = self
            .replica
            .members()
            .unwrap_or_default()
            .into_iter()
            .map(|row| (row.node_id, row.http_url));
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
        self.replica.healthy()
    }

    fn ready(&self) -> Result<(), Unhealthy> {
        self.replica.ready().map_err(|cause| match self.replaced.all() {
            replaced if replaced.is_empty() => cause,
            replaced => Unhealthy(format!(
                "{cause}; replicas that run without the data they acknowledged: {replaced:?}; \
                 if they have created a new cluster, stop them, because this replica has the \
                 older data"
            )),
        })
    }
}
