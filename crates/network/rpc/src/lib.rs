//! The gRPC methods of raftgrid.
//!
//! `methods` is a table of all services; a test compares it with `proto/`. No stubs are generated.
//! This crate also has tokens, the chunks of streams, and the conversion of errors to gRPC
//! statuses. Channels and TLS come from the crate `grpc`.

pub mod chunk;
pub mod methods;
pub mod relay;
pub mod request;
pub mod rule;
pub mod secrets_key;
pub mod serve;
pub mod status;
pub mod token;

pub use grpcio;
pub use raftgrid_grpc::channel::{bulk_channel, channel, environment, environment_of};
pub use raftgrid_grpc::{answer, channel, core_log, local_user, route, sink, tls, wait};
