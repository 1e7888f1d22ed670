//! The addresses on which this replica listens, and those that it advertises to others.

use std::net::IpAddr;

use raftgrid_config::values::HostPort;
use raftgrid_config::{SettingsError, origin};
use raftgrid_proto::v1::MemberRow;
use raftgrid_rpc::channel::is_loopback;

use crate::settings::Settings;

const NEEDS_CERTIFICATES: &str = "only loopback addresses are allowed without certificates; set \
    tls.cert, tls.key and tls.ca (gridctl cluster certs creates them), or give --insecure";

/// The addresses of this replica. Each is host:port.
pub(crate) struct Addresses {
    pub client: String,
    /// Whether `client` has TLS.
    pub client_tls: bool,
    pub raft: String,
    pub advertised_raft: String,
    /// `None`: not configured.
    pub advertised_client: Option<String>,
}

impl Addresses {
    /// Fails if a port would be open to other machines without TLS or `--insecure`.
    pub(crate) fn new(settings: &Settings) -> Result<Self, SettingsError> {
        let mut client = settings.client_addr.clone();
        let raft = &settings.raft_addr;
        if let Some(port) = settings.grpc_port {
            // The JSON node files of existing clusters have one address to bind and two ports.
            let host = if origin!(settings.client_addr).is_given() {
                client.host
            } else {
                raft.host.clone()
            };
            client = HostPort { host, port };
        }
        if settings.client_tls && !has_certificates(settings) {
            return Err(
                origin!(settings.client_tls).invalid("it needs tls.cert, tls.key and tls.ca")
            );
        }
        for (address, origin) in
            [(&client, origin!(settings.client_addr)), (raft, origin!(settings.raft_addr))]
        {
            if !(address.is_loopback() || settings.insecure || has_certificates(settings)) {
                return Err(origin.invalid(NEEDS_CERTIFICATES));
            }
        }
        if !settings.insecure
            && settings.plain_addr.as_ref().is_some_and(|address| !address.is_loopback())
        {
            let cause = "this port has no TLS, so only loopback addresses are allowed; \
                         --insecure allows others";
            return Err(origin!(settings.plain_addr).invalid(cause));
        }
        let advertised = settings.advertise_address.as_ref();
        Ok(Self {
            client: client.to_string(),
            client_tls: settings.client_tls || !(settings.insecure || client.is_loopback()),
            raft: raft.to_string(),
            advertised_raft: advertised.map_or_else(
                || raft.to_string(),
                |it| format!("{}:{}", it.host, it.port.unwrap_or(raft.port)),
            ),
            advertised_client: advertised.map(|it| format!("{}:{}", it.host, client.port)),
        })
    }

    /// Returns the address for clients: the configured one, or the one in the list of peers if this
    /// replica listens on all interfaces, or the one on which it listens.
    pub(crate) fn for_clients(&self, own: Option<&MemberRow>) -> String {
        let listed =
            own.filter(|_| reachable(&self.client).is_empty()).map(|own| &own.client_address);
        self.advertised_client.as_ref().or(listed).unwrap_or(&self.client).clone()
    }
}

/// Whether the Raft port uses certificates.
fn has_certificates(settings: &Settings) -> bool {
    settings.tls_cert.is_some() || settings.tls_key.is_some() || settings.tls_ca.is_some()
}

/// The port of the HTTP API, the metrics and the health checks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HttpPort {
    /// host:port.
    pub address: String,
    /// The address was configured, so the replica does not start without it. If the default address
    /// is in use, the replica starts without an HTTP port, because several replicas may share a
    /// machine.
    pub required: bool,
    /// Whether the port uses the replica's certificate.
    pub https: bool,
    /// Where clients reach the port, if that is known.
    pub url: Option<String>,
}

impl HttpPort {
    /// Returns `None` if the port is off. `client_tls`: whether the client port has TLS.
    pub(crate) fn new(
        settings: &Settings,
        client_tls: bool,
        advertised_client: &str,
    ) -> Result<Option<Self>, SettingsError> {
        let Some(listen) = &settings.http_addr.0 else { return Ok(None) };
        let https = !listen.is_loopback() && (client_tls || !settings.insecure);
        if https && !has_certificates(settings) {
            return Err(origin!(settings.http_addr).invalid(NEEDS_CERTIFICATES));
        }
        let address = listen.to_string();
        let scheme = if https { "https" } else { "http" };
        let known = [address.as_str(), advertised_client]
            .into_iter()
            .find(|address| !reachable(address).is_empty());
        let url = known
            .filter(|_| listen.port != 0)
            .map(|known| format!("{scheme}://{}:{}", host(known), listen.port));
        Ok(Some(Self { address, required: origin!(settings.http_addr).is_given(), https, url }))
    }
}

/// Returns the address, or "" if it stands for all interfaces, which others can't connect to.
pub(crate) fn reachable(address: &str) -> &str {
    let bare = host(address).trim_start_matches('[').trim_end_matches(']');
    if bare.parse::<IpAddr>().is_ok_and(|ip| ip.is_unspecified()) { "" } else { address }
}

/// Returns the address at which this machine reaches a port that listens on `address`.
pub fn local_address(address: &str) -> String {
    match (reachable(address), address.rsplit_once(':')) {
        ("", Some((_, port))) => format!("127.0.0.1:{port}"),
        _ => address.to_owned(),
    }
}

/// Whether every client that reaches a port on `other` also reaches one on `address`.
pub(crate) fn is_as_reachable(address: &str, other: &str) -> bool {
    is_loopback(other) || reachable(address).is_empty() || host(address) == host(other)
}

fn host(address: &str) -> &str {
    address.rsplit_once(':').map_or(address, |(host, _)| host)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::settings::example;

    fn port(given: &[(&str, &str)]) -> Result<Option<HttpPort>, SettingsError> {
        HttpPort::new(&example(given)?, false, "10.0.0.1:4")
    }

    #[test]
    fn the_http_port_can_be_changed_or_turned_off_and_is_loopback_only_by_default() {
        let default = port(&[]).unwrap().unwrap();
        assert_eq!((default.address.as_str(), default.required), ("127.0.0.1:30051", false));
        let moved = port(&[("http_addr", "[::1]:9")]).unwrap().unwrap();
        assert_eq!((moved.address.as_str(), moved.required), ("[::1]:9", true));
        assert_eq!(port(&[("http_addr", "off")]), Ok(None));
        assert!(
            port(&[("http_addr", "0.0.0.0:9")]).unwrap_err().to_string().contains("--insecure")
        );
        assert!(!port(&[("http_addr", "0.0.0.0:9"), ("insecure", "true")]).unwrap().unwrap().https);
        let open = port(&[("http_addr", "0.0.0.0:9"), ("tls.cert", "a.pem")]).unwrap().unwrap();
        assert_eq!((open.https, open.url.as_deref()), (true, Some("https://10.0.0.1:9")));
        assert!(!port(&[("tls.cert", "a.pem")]).unwrap().unwrap().https);
        assert!(port(&[("http_addr", "9")]).unwrap_err().to_string().contains("HOST:PORT"));
    }
}
