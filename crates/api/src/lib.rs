//! The gRPC services of a replica.
//!
//! A handler validates a request, calls the replica through its [`Ports`] and builds the response.
//! It decides nothing about tasks, jobs or rounds. Work that blocks runs on a pool, never on a gRPC
//! thread. `controld` registers the services on its ports.

mod access;
mod artifact;
mod auth;
mod backup;
mod batcher;
mod budget;
mod calls;
mod clock;
mod cluster;
mod config;
mod connections;
mod context;
mod encoded;
mod etcd;
mod fail_fast;
mod failure;
mod forward;
mod health;
mod inputs;
mod job;
mod kv;
mod lighthouses;
pub mod limits;
mod log_files;
mod logs;
mod metrics;
mod ml;
mod node;
mod pipeline;
mod pool;
mod ports;
mod queue;
mod quorum;
mod reflection;
mod resumable_uploads;
mod router;
mod schedule;
mod services;
mod session;
mod single;
mod stalls;
mod streams;
mod task;
mod transfers;
mod validate;
mod values;
mod views;
mod waiters;
mod watch;

pub use access::{AccessConfig, Anonymous, IdentityProvider};
pub use config::ApiConfig;
pub use forward::Forwarded;
pub use ports::Ports;
pub use services::{ApiError, Services};
