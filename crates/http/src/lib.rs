//! The HTTP port of a replica or worker: `/metrics`, `/healthz` and `/readyz`.
//!
//! This crate has the listener, its limits and the routes. The programs implement [`Site`], which
//! provides the content. Handlers run on threads of their own, so they never block the listener.
//! [`Systemd`] reports the same health to a supervisor.

pub mod limits;
mod metrics;
mod serve;
mod site;
mod systemd;

pub use serve::{HttpServer, HttpServerError};
pub use site::Site;
pub use systemd::Systemd;
