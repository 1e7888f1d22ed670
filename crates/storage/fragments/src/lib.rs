//! Stores artifacts on disk as fragments with checksums.
//!
//! `coding`, `footer` and `placement` are pure: they compute erasure codes, checksum tables and the
//! choice of replicas. `store` keeps the fragment files on a `medium`, and `stripes` encodes and
//! decodes them. `cache` has decoded artifacts.
//!
//! An artifact is stored as plain copies (`code_id` 0, every fragment is the whole artifact) or
//! erasure-coded. The state machine decides which artifacts exist, and the replica decides who
//! fetches from whom. Names from users never become paths.

mod cache;
pub mod coding;
mod direct_writer;
mod error;
pub mod footer;
pub mod limits;
pub mod medium;
mod memory_file;
pub mod placement;
mod reader;
pub mod store;
pub mod stripes;
mod writer;

pub use cache::Cache;
pub use error::FragmentError;
pub use reader::FragmentReader;
pub use store::{FragmentStore, file_number, fragment_of, generation_of};
pub use writer::FragmentWriter;
