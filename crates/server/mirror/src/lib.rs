//! Copies committed artifacts to a directory or an S3-compatible store.
//!
//! The leader's mirror keeps a backlog of artifacts, names the objects, and uploads them. It
//! replicates no state; it asks the destination what it already has. No caller ever waits for it.
//! `controld` starts it and provides a [`Source`] of artifacts. docs/internals/decisions/0038 has
//! the reasons for this design.
//!
//! `gridctl` reads data sets from a bucket with the same library, through [`BucketFolder`].
//!
//! Invariants:
//! - An object `blobs/SHA256` has exactly the bytes with this digest, or it doesn't exist.
//! - A pointer is written after its object.
//! - The mirror deletes nothing but unfinished uploads.

mod address;
mod backlog;
mod bucket_folder;
mod copy;
mod failure;
mod io;
mod keys;
pub mod limits;
mod metrics;
mod run;
mod source;
mod store;

pub use address::{Address, AddressError, check_endpoint};
pub use bucket_folder::{BucketError, BucketFolder, Object};
pub use run::{Config, Mirror, StartError};
pub use source::{Artifact, ArtifactStatus, Body, Source};
pub use store::{ENDPOINT_VARIABLES, S3Settings};
