//! Sums a round in slices, which are fixed ranges of the model's elements (decision 0068).
//!
//! 1. The holder of a gradient checks it and cuts it: [`SlicedGradient`].
//! 2. An aggregator combines one slice of all gradients: [`SliceSum`].
//! 3. The leader writes the results to the file of the update: [`UpdateFile`].
//! 4. Each worker applies them to its model, in any order: [`ApplyPlan`].
//!
//! A slice never splits a block of quantized values, and only the norm of a gradient depends on
//! other slices. So the results have the same bytes, wherever a slice is summed.

mod apply;
mod backoff;
mod client;
mod gradient;
mod hashes;
mod manifest;
mod pieces;
mod slicing;
mod sum;
mod update_file;

pub use apply::{ApplyPlan, Inputs, Outputs, apply_update};
pub use backoff::RoundBackoff;
pub use client::{SliceCall, SliceCallback, SliceClient, fetch_request, requests_ahead};
pub use gradient::{SliceSummary, SlicedGradient};
pub use hashes::{SliceHash, has_hashes, hash_at, hash_of, update_digest};
pub use manifest::CheckedManifest;
pub use pieces::SliceError;
pub use slicing::Slicing;
pub use sum::{SliceSum, SumError, Summand, sum_slice};
pub use update_file::UpdateFile;
