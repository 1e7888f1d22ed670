//! A TCP proxy for tests. Its user decides which [`Faults`] each connection has.

mod cuts;
mod proxy;

pub use cuts::CuttingProxy;
pub use proxy::{Direction, Faults, Forwarding, Proxy};
