//! Asks the kernel how this machine reaches another one.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, ToSocketAddrs, UdpSocket};

/// Returns the IP from which this machine sends to `endpoint` (host:port). It sends nothing. Fails
/// if the name is unknown, or no route leads there.
pub fn local_ip(endpoint: &str) -> io::Result<IpAddr> {
    let from = |remote: std::net::SocketAddr| {
        let any: IpAddr = if remote.is_ipv4() {
            Ipv4Addr::UNSPECIFIED.into()
        } else {
            Ipv6Addr::UNSPECIFIED.into()
        };
        let socket = UdpSocket::bind((any, 0))?;
        socket.connect(remote)?;
        Ok(socket.local_addr()?.ip())
    };
    endpoint
        .to_socket_addrs()?
        .map(from)
        .reduce(|first, next| first.or(next))
        .ok_or(io::ErrorKind::NotFound)?
}

/// Like `local_ip`, for any of the endpoints. It is a loopback address only if there is no other.
pub fn local_ip_for_any(endpoints: &[String]) -> Option<IpAddr> {
    endpoints.iter().filter_map(|endpoint| local_ip(endpoint).ok()).min_by_key(IpAddr::is_loopback)
}

/// Returns the IP of the default route, if there is one.
pub fn default_ip() -> Option<IpAddr> {
    // An address for documentation (RFC 5737), so no other route leads there.
    local_ip("203.0.113.1:9").ok()
}
