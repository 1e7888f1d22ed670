//! Decides whether a client connects through an HTTP proxy.
//!
//! Many machines set `https_proxy` for the internet, and that proxy can't reach a cluster next
//! door. So it counts only if the machine has no way of its own to the replica. `grpc_proxy` always
//! counts. gRPC itself reads `no_proxy`.

use std::io::{Read, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::sync::OnceLock;
use std::time::Duration;

use crate::route::local_ip;

const VARIABLES: [&str; 4] = ["https_proxy", "HTTPS_PROXY", "http_proxy", "HTTP_PROXY"];
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

/// Returns the URL of the proxy for `address`. That is host:port, and not on the loopback
/// interface.
pub(crate) fn find(address: &str) -> Option<String> {
    /// The first replica that answers shows the way to all of them.
    static IS_NEEDED: OnceLock<bool> = OnceLock::new();
    let read = |name: &str| std::env::var(name).ok().filter(|value| !value.is_empty());
    let with_scheme = |url: String| if url.contains("://") { url } else { format!("http://{url}") };
    if let Some(url) = read("grpc_proxy") {
        return Some(with_scheme(url));
    }
    let url = with_scheme(VARIABLES.into_iter().find_map(read)?);
    let known = IS_NEEDED
        .get()
        .copied()
        .or_else(|| probe(&url, address).map(|found| *IS_NEEDED.get_or_init(|| found)));
    known.unwrap_or_else(|| local_ip(address).is_err()).then_some(url)
}

/// Returns whether only the proxy reaches the address, or `None` if neither way does.
fn probe(url: &str, address: &str) -> Option<bool> {
    if connect(address).is_some() {
        return Some(false);
    }
    let mut proxy = connect(url.split('/').nth(2)?.rsplit('@').next()?)?;
    proxy.set_read_timeout(Some(PROBE_TIMEOUT)).ok()?;
    proxy.write_all(format!("CONNECT {address} HTTP/1.0\r\n\r\n").as_bytes()).ok()?;
    let mut status = [0; 12];
    proxy.read_exact(&mut status).ok()?;
    // 407 asks for the password, which gRPC sends.
    (status.ends_with(b" 200") || status.ends_with(b" 407")).then_some(true)
}

fn connect(address: &str) -> Option<TcpStream> {
    address
        .to_socket_addrs()
        .ok()?
        .find_map(|it| TcpStream::connect_timeout(&it, PROBE_TIMEOUT).ok())
}
