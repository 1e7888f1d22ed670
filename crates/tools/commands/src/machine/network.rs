//! The address of this machine, and ports that are taken or blocked.

use std::io;
use std::net::{IpAddr, Ipv4Addr, TcpListener, TcpStream, ToSocketAddrs};

use raftgrid_rpc::route::{default_ip, local_ip_for_any};
use raftgrid_terminal::failure::{Failure, Result};

use super::record::{Machine, Ports};
use crate::limits::CONNECT_TIMEOUT;

/// The default of `workerd --http-addr`.
const WORKER_HTTP_PORT: u16 = 30052;

/// Returns the IP that leads to `endpoints`, else that of the default route, else that of any
/// interface. It is a loopback address only if the endpoints are, or if there is no other.
pub(super) fn own_address(endpoints: &[String]) -> String {
    let of_any_interface = || {
        let mut all = if_addrs::get_if_addrs().ok()?.into_iter().map(|it| it.ip());
        all.find(|ip| ip.is_ipv4() && !ip.is_loopback())
    };
    let found = local_ip_for_any(endpoints).or_else(default_ip).or_else(of_any_interface);
    found.unwrap_or(IpAddr::V4(Ipv4Addr::LOCALHOST)).to_string()
}

/// Returns whether `address` is an IP address that no interface of this machine has.
pub(super) fn is_foreign(address: &str) -> bool {
    address.parse::<IpAddr>().is_ok_and(|ip| TcpListener::bind((ip, 0)).is_err())
}

/// Returns a free port for the worker. It is none of the three, which the machine needs as soon as
/// it becomes a replica.
pub(super) fn health_port(machine: &Machine) -> Result<u16> {
    let usual = (machine.ports == Ports::default()).then_some(WORKER_HTTP_PORT);
    let is_free = |port: &u16| TcpListener::bind((Ipv4Addr::LOCALHOST, *port)).is_ok();
    match machine.health_port.or(usual).filter(is_free) {
        Some(port) => Ok(port),
        None => Ok(raftgrid_local_cluster::ports::choose(1)?[0]),
    }
}

/// Fails if a replica couldn't open one of its ports.
pub(super) fn check_ports_are_free(machine: &Machine) -> Result<()> {
    let ports = machine.ports;
    for address in [ports.client, ports.raft, ports.http].map(|it| machine.listen_address(it)) {
        TcpListener::bind(&address).map_err(|error| {
            let port = port_of(&address);
            let cause = match error.kind() {
                io::ErrorKind::AddrInUse => format!("port {port} is taken by another program"),
                _ => format!("failed to listen on {address}: {error}"),
            };
            Failure::new(cause, "stop that program, or choose other --ports")
        })?;
    }
    Ok(())
}

/// Fails unless one of the `addresses` accepts a connection. The error names the first one.
pub(super) fn check_any_is_open(addresses: &[String]) -> Result<()> {
    let mut failures = Vec::new();
    for address in addresses {
        let Err(error) = connect(address) else { return Ok(()) };
        let port = port_of(address);
        failures.push(Failure::new(
            format!("failed to reach {address}: {error}"),
            format!("gridctl up on that machine, and open TCP port {port} in its firewall"),
        ));
    }
    failures.into_iter().next().map_or(Ok(()), Err)
}

pub(super) fn connect(address: &str) -> io::Result<TcpStream> {
    let mut outcome = Err(io::ErrorKind::NotFound.into());
    for resolved in address.to_socket_addrs()? {
        outcome = outcome.or_else(|_| TcpStream::connect_timeout(&resolved, CONNECT_TIMEOUT));
    }
    outcome
}

fn port_of(address: &str) -> &str {
    address.rsplit(':').next().unwrap_or_default()
}
