//! Commands for what the cluster stores: keys, artifacts and secrets.

pub mod artifact;
mod download;
pub mod kv;
pub(crate) mod kv_import;
pub(crate) mod local_file;
pub mod secret;
pub mod selection;
mod snapshot;
