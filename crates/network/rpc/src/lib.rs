//! gRPC methods, channels and servers.
//!
//! `methods` is a table of all services; a test compares it with `proto/`. No stubs are generated.
//! This crate also has TLS and tokens, the chunks of streams, and the conversion of errors to gRPC
//! statuses.

pub mod answer;
mod certificate;
pub mod channel;
pub mod chunk;
pub mod core_log;
pub mod local_user;
pub mod methods;
mod proxy;
pub mod relay;
pub mod request;
pub mod route;
pub mod rule;
pub mod secrets_key;
pub mod serve;
pub mod slices;
pub mod status;
pub mod tls;
pub mod token;
pub mod wait;

pub use channel::{bulk_channel, channel, environment, environment_of};
pub use grpcio;
