//! Commands for what the cluster stores: keys, artifacts and secrets.

pub mod artifact;
mod bucket;
mod data_set;
mod download;
mod held_chunks;
pub mod kv;
pub(crate) mod kv_import;
mod local_folder;
pub(crate) mod push;
pub mod secret;
pub mod selection;
mod transfer;
mod tree;
mod versions;
