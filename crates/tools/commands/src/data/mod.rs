//! Commands for what the cluster stores: keys and artifacts.

pub mod artifact;
pub mod kv;
pub(crate) mod kv_import;
