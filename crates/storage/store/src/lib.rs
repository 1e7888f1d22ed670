//! Stores the data of a replica: the raft log, the state tables, snapshots and the identity.
//!
//! The crate `raftgrid-store-rocks` has an example.
//!
//! A data directory belongs to one replica. [`Store::open`] opens it and returns its parts:
//! [`RaftLog`] (the driver's `LogStore`), [`StateTables`] (rows, for the apply thread) and
//! [`SnapshotStore`] (for the transport). The log is the only source of truth; the tables are a
//! cache of its applied entries.
//!
//! The store starts no threads and uses no clock. It reaches files and databases only through the
//! trait [`Disk`]. docs/internals/storage-format.md describes the formats.

mod applied_state;
mod base_index;
mod boot;
mod checkpoint;
mod codec;
mod current_state;
pub mod disk;
mod disk_space;
mod draft;
mod durable_watermark;
mod error;
mod identity;
mod layout;
pub mod limits;
mod log;
mod peer_stores;
mod rows;
mod snapshot_store;
mod staging;
mod tables;
mod view;

pub use base_index::next_base_index;
pub use boot::{BootMode, BootReport, Booted, Store};
pub use checkpoint::Checkpointer;
pub use disk::{Disk, DiskError, DiskErrorKind, DiskResult};
pub use disk_space::{DiskSpace, DiskSpaceMonitor};
pub use draft::Draft;
pub use error::{LOST_LOG, StoreError};
pub use identity::{FORMAT_MAX, Identity, origin_of};
pub use layout::is_plain_name;
pub use log::{LogReaderImpl, RaftLog, SyncerImpl};
pub use peer_stores::{PeerStoreStatus, PeerStores};
pub use rows::StateRows;
pub use snapshot_store::{SnapshotFile, SnapshotReader, SnapshotStore};
pub use staging::Staging;
pub use tables::StateTables;
pub use view::{TablesReader, TablesView};
