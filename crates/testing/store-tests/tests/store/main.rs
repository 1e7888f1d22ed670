//! Tests of the store, over RocksDB and over a simulated disk.

mod boot;
mod common;
mod force_new_cluster;
mod install;
mod log_oracle;
mod tables;
