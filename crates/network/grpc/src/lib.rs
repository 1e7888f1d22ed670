//! Connections, ports and TLS over grpcio. This crate knows no method or message of raftgrid, so
//! embedders use it, too. `rpc` exports its modules again.

pub mod answer;
mod certificate;
pub mod channel;
pub mod core_log;
pub mod local_user;
pub mod method;
mod patches;
pub mod port;
mod proxy;
pub mod request;
pub mod route;
pub mod sink;
pub mod tls;
pub mod wait;

pub use grpcio;
