//! A checkpoint folder that outlives its machine (decision 0080).
//!
//! A program writes its checkpoints as if its machines shared one disk. Each member of its gang
//! lists its own copy of the folder. The first member merges the listings, decides which saves are
//! complete, and orders the others to upload their files. The result is a snapshot: a tree of
//! files. docs/internals/checkpoint-model.md has the model and its assumptions.
//!
//! `core` makes all decisions, and is pure. `files` reads and writes one folder. The crate `worker`
//! connects both to the cluster.
//!
//! A path is relative to the checkpoint folder, and has `/` between its parts. The folder itself
//! has the empty path. It may also be a single file.

pub mod core;
pub mod files;
pub mod limits;
