//! Sums a round in slices, which are fixed ranges of the model's elements (decision 0068).
//!
//! 1. The holder of a gradient checks it and cuts it: [`SlicedGradient`].
//! 2. An aggregator combines one slice of all gradients: [`SliceSum`].
//! 3. The leader and each worker apply the results in order: [`apply_slices`].
//!
//! A slice never splits a block of quantized values, and only the norm of a gradient depends on
//! other slices. So the results have the same bytes, wherever a slice is summed.

mod apply;
mod backoff;
mod client;
mod gradient;
mod manifest;
mod pieces;
mod slicing;
mod sum;

pub use apply::{Check, NextSlice, UpdateFile, apply_slices};
pub use backoff::RoundBackoff;
pub use client::{SliceCall, SliceCallback, SliceClient, fetch_request, requests_ahead};
pub use gradient::SlicedGradient;
pub use manifest::CheckedManifest;
pub use pieces::{SliceError, checksum};
pub use slicing::Slicing;
pub use sum::{SliceSum, SumError, Summand, sum_slice};
