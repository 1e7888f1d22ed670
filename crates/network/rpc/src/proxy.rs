//! Decides whether a client connects through an HTTP proxy.
//!
//! Many machines set `https_proxy` for the internet, and that proxy can't reach a cluster next door. So
//! it counts only if the machine has no way of its own to the replica. `grpc_proxy` always counts.
//! gRPC reads the variables itself, and also `no_proxy`.

use crate::route::local_ip;

/// `address` is host:port, and not on the loopback interface.
pub(crate) fn is_needed(address: &str) -> bool {
    let is_set = |name: &str| std::env::var_os(name).is_some_and(|value| !value.is_empty());
    is_set("grpc_proxy") || (is_set("https_proxy") && local_ip(address).is_err())
}
