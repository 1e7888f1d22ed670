//! Implements the store's `Disk` trait with RocksDB and the file system.
//!
//! ```
//! use raftgrid_base::rows::{Change, StoredRows};
//! use raftgrid_store::{BootMode, Store};
//! use raftgrid_store_rocks::RocksDisk;
//!
//! let dir = tempfile::tempdir()?;
//! let mode =
//!     BootMode::Bootstrap { cluster_id: "blue".into(), node_id: 1, bootstrap_members: vec![1] };
//! let mut store = Store::open(RocksDisk::new(), dir.path(), mode)?;
//! // The apply thread writes the rows of an entry together with its index and term.
//! let row = Change { table: 1_u8, key: b"color".to_vec(), value: Some(b"red".to_vec()) };
//! store.tables.commit(&[row], store.tables.applied(), None)?;
//! assert_eq!(store.tables.view().row(1, b"color")?.as_deref(), Some(&b"red"[..]));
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
