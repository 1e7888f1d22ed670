//! Implements the store's `Disk` trait with RocksDB and the file system.
//!
//! ```
//! use raftgrid_store::{BootMode, Store};
//! use raftgrid_store_rocks::RocksDisk;
//!
//! let dir = tempfile::tempdir()?;
//! let mode = BootMode::Join { cluster_id: "blue".into(), node_id: 4 };
//! let store = Store::open(RocksDisk::with_cache_bytes(64 << 20), dir.path(), mode)?;
//! assert!(store.report.created);
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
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
