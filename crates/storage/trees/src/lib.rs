//! The one way in which folders travel: checkpoints, states, inputs and outputs.
//!
//! A [`Tree`] lists paths, and the pieces of each file. A piece is a range of a chunk, and a chunk
//! is an artifact. In the order of a byte's way:
//!
//! 1. The [`Writer`] cuts files into chunks (`core::packing`), and hashes them.
//! 2. It waits for its turn (`core::queue`), and sends each fragment of a chunk to its replica
//!    (`core::upload`, `upload`).
//! 3. It stores the tree's entries as pages (`core::pages`), and commits the root.
//! 4. The [`Reader`] opens a tree. `legacy` converts those of older releases.
//! 5. It gets each chunk from a member of its gang (`core::sharing`, `team`), or from the replicas
//!    (`download`). It verifies each piece, and writes it (`fetch`).
//!
//! `core` is pure. The rest blocks, and calls the cluster through a [`Store`].

pub mod core;
mod download;
mod entry;
mod error;
mod fetch;
pub mod files;
mod fragment;
mod legacy;
pub mod limits;
mod link;
pub mod paths;
mod piece;
mod reader;
mod shelf;
mod store;
pub mod tar_form;
mod team;
mod tree;
mod upload;
mod writer;

#[cfg(test)]
mod tests;

pub use entry::{Entry, Kind};
pub use error::{TransferError, TreeError};
pub use fetch::Fetch;
pub use fragment::Fragment;
pub use link::{Link, Pace, RunningSync, Transfers, Unpaced};
pub use piece::{Digest, Piece};
pub use reader::{OpenTree, Reader, is_tree};
pub use shelf::Shelf;
pub use store::{Body, NoStore, Sink, Store};
pub use team::{Peers, Team};
pub use tree::{Stored, Tree};
pub use writer::{KnownPages, KnownPieces, NewFile, Source, Writer};

pub use crate::core::queue::Priority;
