//! The settings of `controld`, and the configuration that follows from them.
//!
//! [`ControldSettings`] declares each setting. [`StartupConfig`] checks them against each other,
//! and derives the configuration of each part of a replica. This crate starts nothing.

mod access;
mod addresses;
mod jwt;
mod members;
mod mirror;
mod settings;
mod startup;
mod timing;
mod values;
mod worker;

pub use access::{ADMIN_FILE, AccessRules};
pub use addresses::{HttpPort, local_address};
pub use members::Membership;
pub use mirror::MirrorTarget;
pub use settings::ControldSettings;
pub use startup::StartupConfig;
pub use timing::SNAPSHOT_TIMEOUT_MS;
pub use values::AnonymousRule;
pub use worker::EmbeddedWorker;
