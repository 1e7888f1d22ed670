//! The HTTP port of a replica or worker: `/metrics`, `/healthz` and `/readyz`.
//!
//! This crate has the listener, its limits and the routes. The programs implement [`Site`], which
//! provides the content. Handlers run on threads of their own, so they never block the listener.
//! An [`Application`] can add TLS and further paths. [`Systemd`] reports the same health to a
//! supervisor.

mod application;
mod connection;
pub mod limits;
mod metrics;
mod serve;
mod site;
mod systemd;

pub use application::{Application, Body, Io, Pending};
pub use connection::Connection;
pub use raftgrid_base::Unhealthy;
pub use serve::{HttpServer, HttpServerError};
pub use site::Site;
pub use systemd::Systemd;
