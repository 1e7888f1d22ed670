//! Implements the store's `Disk` trait with RocksDB and the file system.
//!
//! This is the only crate that uses RocksDB. It contains none of the store's logic. `options.rs`
//! gives the reason for each option of the databases.

mod database;
mod disk;
mod error;
mod flusher;
pub mod limits;
mod options;
mod records;

pub use database::{RocksLog, RocksReader, RocksState, RocksView};
pub use disk::RocksDisk;
