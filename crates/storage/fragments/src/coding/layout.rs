//! Computes where each byte of an artifact is in its fragments. Pure arithmetic.
//!
//! An artifact is split into stripes of k · `UNIT_BYTES`, and each stripe into k data shards, to
//! which m parity shards are added. Fragment i consists of shard i of every stripe.
//!
//! If the last stripe has r bytes, each of its shards has r / k bytes, rounded up to a multiple of
//! `SHARD_ALIGN_BYTES`. The data is padded with zeros, which are part of the fragments but not of
//! the artifact. Plain copies have no padding.

use std::ops::Range;

use super::{Coding, CodingError, SHARD_ALIGN_BYTES, UNIT_BYTES};

/// The layout of an artifact with a given size and code.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Layout {
    coding: Coding,
    total_bytes: u64,
}

/// Length of each shard of a stripe with this many bytes of the artifact.
pub(super) fn shard_bytes(coding: Coding, stripe_bytes: usize) -> usize {
    if coding.is_copies() {
        return stripe_bytes;
    }
    stripe_bytes.div_ceil(coding.k()).next_multiple_of(SHARD_ALIGN_BYTES)
}

impl Layout {
    pub fn new(coding: Coding, total_bytes: u64) -> Self {
        Self { coding, total_bytes }
    }

    pub fn coding(&self) -> Coding {
        self.coding
    }

    pub fn total_bytes(&self) -> u64 {
        self.total_bytes
    }

    /// Number of stripes; 0 for an empty artifact.
    pub fn stripes(&self) -> u64 {
        self.total_bytes.div_ceil(self.full_stripe())
    }

    /// Length of each fragment in bytes, including padding.
    pub fn fragment_bytes(&self) -> u64 {
        let last = (self.total_bytes % self.full_stripe()) as usize;
        self.total_bytes / self.full_stripe() * UNIT_BYTES as u64
            + shard_bytes(self.coding, last) as u64
    }

    /// Bytes of the artifact in a stripe.
    pub fn stripe_bytes(&self, stripe: u64) -> Result<usize, CodingError> {
        if stripe >= self.stripes() {
            return Err(CodingError::NoSuchStripe { stripe, stripes: self.stripes() });
        }
        Ok((self.total_bytes - stripe * self.full_stripe()).min(self.full_stripe()) as usize)
    }

    /// Returns the position of a stripe's shards in their fragments, in bytes.
    pub fn shard_range(&self, stripe: u64) -> Result<Range<u64>, CodingError> {
        let length = shard_bytes(self.coding, self.stripe_bytes(stripe)?);
        let start = stripe * UNIT_BYTES as u64;
        Ok(start..start + length as u64)
    }

    /// Bytes of the artifact in a data shard, which is the length of the shard without padding. 0
    /// for parity.
    pub fn data_bytes(&self, stripe: u64, fragment: usize) -> Result<usize, CodingError> {
        self.coding.check_fragment(fragment)?;
        let stripe_bytes = self.stripe_bytes(stripe)?;
        if self.coding.is_copies() {
            return Ok(stripe_bytes);
        }
        let shard = shard_bytes(self.coding, stripe_bytes);
        Ok(stripe_bytes.saturating_sub(fragment * shard).min(shard))
    }

    fn full_stripe(&self) -> u64 {
        self.coding.stripe_bytes() as u64
    }
}
