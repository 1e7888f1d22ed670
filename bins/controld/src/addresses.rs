//! The addresses on which this replica listens, and those that it advertises to others.

use std::net::IpAddr;

use raftgrid_config::{Settings, SettingsError};
use raftgrid_proto::v1::MemberRow;
use raftgrid_rpc::channel::is_loopback;

use crate::tls;

pub(crate) const CLIENT_PORT: u16 = 40_051;
pub(crate) const RAFT_PORT: u16 = 50_051;

/// The addresses of this replica. Each is host:port.
pub(crate) struct Addresses {
    pub client: String,
    /// Whether `client` has TLS.
    pub client_tls: bool,
    /// A second port for clients, without TLS.
    pub plain: Option<String>,
    pub raft: String,
    pub advertised_raft: String,
    /// `None`: not configured.
    pub advertised_client: Option<String>,
}

/// Reads the addresses from the settings and checks them.
pub(crate) fn addresses(settings: &Settings) -> Result<Addresses, SettingsError> {
    let mut client = with_port(&settings.need::<String>("client_addr", "client-addr")?, CLIENT_PORT);
    let raft = with_port(&settings.need::<String>("raft_addr", "raft-addr")?, RAFT_PORT);
    if let Some(port) = settings.parse::<u16>("grpc.port")? {
        // The JSON node files of existing clusters have one address to bind and two ports.
        let bound = if settings.given("client_addr") { &client } else { &raft };
        client = format!("{}:{port}", host(bound));
    }
    let insecure: bool = settings.parse("insecure")?.unwrap_or(false);
    let has_certificates = tls::given(settings);
    let client_tls = settings.parse("client_tls")?.unwrap_or(false);
    if client_tls && !has_certificates {
        return Err(settings.bad("client_tls", "it needs tls.cert, tls.key and tls.ca"));
    }
    let plain = settings.get("plain_addr").filter(|address| !address.is_empty()).map(str::to_owned);
    let with_certificates = (
        insecure || has_certificates,
        "only loopback addresses are allowed without certificates; set tls.cert, tls.key and tls.ca \
         (gridctl cluster certs creates them), or give --insecure",
    );
    let without_tls =
        (insecure, "this port has no TLS, so only loopback addresses are allowed; --insecure allows others");
    let ports = [("client_addr", &client, with_certificates), ("raft_addr", &raft, with_certificates)];
    for (key, address, (open, cause)) in ports.into_iter().chain(plain.iter().map(|it| ("plain_addr", it, without_tls)))
    {
        check_address(settings, key, address)?;
        if !open && !is_loopback(address) {
            return Err(settings.bad(key, cause));
        }
    }
    let client_tls = client_tls || !(insecure || is_loopback(&client));
    let Some(advertised) = settings.get("advertise_address").filter(|address| !address.is_empty()) else {
        return Ok(Addresses {
            advertised_raft: raft.clone(),
            advertised_client: None,
            client,
            client_tls,
            plain,
            raft,
        });
    };
    let (_, port) = raft.rsplit_once(':').unwrap_or_default();
    let advertised_raft = if advertised.contains(':') { advertised.to_owned() } else { format!("{advertised}:{port}") };
    check_address(settings, "advertise_address", &advertised_raft)?;
    let (_, port) = client.rsplit_once(':').unwrap_or_default();
    let advertised_client = Some(format!("{}:{port}", host(&advertised_raft)));
    Ok(Addresses { client, client_tls, plain, raft, advertised_raft, advertised_client })
}

/// Returns the address for clients: the configured one, or the one in the list of peers if this
/// replica listens on all interfaces, or the one on which it listens.
pub(crate) fn advertised_client(addresses: &Addresses, own: Option<&MemberRow>) -> String {
    if let Some(address) = &addresses.advertised_client {
        return address.clone();
    }
    let everywhere = reachable(&addresses.client).is_empty();
    own.filter(|_| everywhere).map_or_else(|| addresses.client.clone(), |own| own.client_address.clone())
}

/// Returns the address, or "" if it stands for all interfaces, which others can't connect to.
pub(crate) fn reachable(address: &str) -> &str {
    let bare = host(address).trim_start_matches('[').trim_end_matches(']');
    if bare.parse::<IpAddr>().is_ok_and(|ip| ip.is_unspecified()) {
        ""
    } else {
        address
    }
}

/// Returns the address at which this machine reaches a port that listens on `address`.
pub(crate) fn local_address(address: &str) -> String {
    match (reachable(address), address.rsplit_once(':')) {
        ("", Some((_, port))) => format!("127.0.0.1:{port}"),
        _ => address.to_owned(),
    }
}

/// Whether every client that reaches a port on `other` also reaches one on `address`.
pub(crate) fn is_as_reachable(address: &str, other: &str) -> bool {
    is_loopback(other) || reachable(address).is_empty() || host(address) == host(other)
}

fn check_address(settings: &Settings, key: &str, address: &str) -> Result<(), SettingsError> {
    match address.rsplit_once(':') {
        None | Some(("", _)) => Err(settings.bad(key, "expected HOST:PORT")),
        Some((_, port)) if port.parse::<u16>().is_err() => {
            Err(settings.bad(key, "the port must be a number below 65536"))
        }
        Some(_) => Ok(()),
    }
}

/// Adds the port to an IP address or `localhost`. Other texts are returned unchanged.
pub(crate) fn with_port(address: &str, port: u16) -> String {
    match address.parse::<IpAddr>() {
        Ok(IpAddr::V6(ip)) => format!("[{ip}]:{port}"),
        Ok(IpAddr::V4(ip)) => format!("{ip}:{port}"),
        Err(_) if address == "localhost" => format!("localhost:{port}"),
        Err(_) => address.to_owned(),
    }
}

pub(crate) fn host(address: &str) -> &str {
    address.rsplit_once(':').map_or(address, |(host, _)| host)
}

/// Splits a list at its commas and drops empty items.
pub(crate) fn items(list: &str) -> impl Iterator<Item = &str> {
    list.split(',').map(str::trim).filter(|item| !item.is_empty())
}
