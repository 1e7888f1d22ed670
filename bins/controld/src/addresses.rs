//! The addresses on which this replica listens, and those that it advertises to others.

use std::net::IpAddr;

use raftgrid_config::{Settings, SettingsError};
use raftgrid_proto::v1::MemberRow;

use crate::tls;

pub(crate) const CLIENT_PORT: u16 = 40_051;
pub(crate) const RAFT_PORT: u16 = 50_051;

/// The addresses of this replica. Each is host:port.
pub(crate) struct Addresses {
    pub client: String,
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
    let client_rule =
        (insecure, "only loopback addresses are allowed without TLS and tokens; --insecure allows others");
    let raft_rule = (
        insecure || tls::given(settings),
        "only loopback addresses are allowed without certificates; set tls.peer_cert, tls.peer_key and tls.peer_ca \
         (gridctl cluster certs creates them), or give --insecure",
    );
    for (key, address, (open, cause)) in [("client_addr", &client, client_rule), ("raft_addr", &raft, raft_rule)] {
        check_address(settings, key, address)?;
        if !open && !is_loopback(host(address)) {
            return Err(settings.bad(key, cause));
        }
    }
    let Some(advertised) = settings.get("advertise_address").filter(|address| !address.is_empty()) else {
        return Ok(Addresses { advertised_raft: raft.clone(), advertised_client: None, client, raft });
    };
    let (_, port) = raft.rsplit_once(':').unwrap_or_default();
    let advertised_raft = if advertised.contains(':') { advertised.to_owned() } else { format!("{advertised}:{port}") };
    check_address(settings, "advertise_address", &advertised_raft)?;
    let (_, port) = client.rsplit_once(':').unwrap_or_default();
    let advertised_client = Some(format!("{}:{port}", host(&advertised_raft)));
    Ok(Addresses { client, raft, advertised_raft, advertised_client })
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

fn host(address: &str) -> &str {
    address.rsplit_once(':').map_or(address, |(host, _)| host)
}

/// Splits a list at its commas and drops empty items.
pub(crate) fn items(list: &str) -> impl Iterator<Item = &str> {
    list.split(',').map(str::trim).filter(|item| !item.is_empty())
}

fn is_loopback(host: &str) -> bool {
    let bare = host.trim_start_matches('[').trim_end_matches(']');
    host == "localhost" || bare.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback())
}
