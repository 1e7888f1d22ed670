//! The gRPC services of a replica.
//!
//! ```
//! use raftgrid_api::{Anonymous, ApiConfig, Ports, Services};
//!
//! /// Serves the API of a replica until the result is dropped. `anonymous` is for callers
//! /// without a token.
//! fn serve(
//!     config: ApiConfig,
//!     ports: Ports,
//!     anonymous: Anonymous,
//! ) -> Result<impl Sized, Box<dyn std::error::Error>> {
//!     let services = Services::new(config, ports.into());
//!     let env = raftgrid_rpc::environment("api");
//!     let (server, _port) =
//!         raftgrid_rpc::serve::listen(&env, "127.0.0.1:40051", services.public(anonymous))?;
//!     Ok((server, services))
//! }
//! ```
//!
//! A handler validates a request, calls the replica through its [`Ports`] and builds the response.
//! It decides nothing about tasks, jobs or rounds. Work that blocks runs on a pool, never on a gRPC
//! thread. `controld` registers the services on its ports.

mod access;
mod assembly;
mod calls;
mod config;
mod context;
mod etcd;
mod executors;
mod failure;
pub mod limits;
mod metrics;
mod ports;
mod resources;
mod services;
mod serving;
mod shared;
mod transfers;
mod validation;
mod views;

pub use access::{AccessConfig, Anonymous, IdentityProvider};
pub use assembly::Services;
pub use config::ApiConfig;
pub use ports::Ports;
pub use serving::forward::Forwarded;
