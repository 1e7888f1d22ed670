//! Computes where each byte of an artifact is in its fragments. Pure arithmetic.
//!
//! An artifact is split into stripes of k · `UNIT_BYTES`, and each stripe into k data shards, to
//! which m parity shards are added. Fragment i consists of shard i of every stripe.
//!
//! If the last stripe has r bytes, each of its shards has r / k bytes, rounded up to a multiple of
//! `SHARD_ALIGN_BYTES`. The data is padded with zeros, which are part of the fragments but not of
//! the artifact. Plain copies have no padding.

use std::ops::Range;

use super::{check_range, Coding, CodingError, SHARD_ALIGN_BYTES, UNIT_BYTES};

/// The layout of an artifact with a given size and code.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Layout {
    coding: Coding,
    total_bytes: u64,
}

/// Bytes of an artifact that are contiguous in one data fragment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Piece {
    pub stripe: u64,
    /// The data fragment that contains them.
    pub fragment: usize,
    /// Position in the fragment, in bytes.
    pub offset: u64,
    /// At most `UNIT_BYTES`.
    pub bytes: usize,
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
        self.total_bytes / self.full_stripe() * UNIT_BYTES as u64 + shard_bytes(self.coding, last) as u64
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

    /// Returns the stripes that contain a range of the artifact. These must be read from any k
    /// fragments if a data fragment is missing.
    pub fn stripes_of(&self, range: Range<u64>) -> Result<Range<u64>, CodingError> {
        check_range(&range, self.total_bytes)?;
        if range.is_empty() {
            return Ok(0..0);
        }
        Ok(range.start / self.full_stripe()..range.end.div_ceil(self.full_stripe()))
    }

    /// Returns the pieces of a range in order. For plain copies they refer to fragment 0, though
    /// every fragment has them.
    pub fn locate(&self, range: Range<u64>) -> Result<impl Iterator<Item = Piece>, CodingError> {
        check_range(&range, self.total_bytes)?;
        let layout = *self;
        let mut at = range.start;
        Ok(std::iter::from_fn(move || {
            if at == range.end {
                return None;
            }
            let piece = layout.piece(at, range.end);
            at += piece.bytes as u64;
            Some(piece)
        }))
    }

    /// Returns the part of a data fragment that belongs to a range of the artifact. It is
    /// contiguous, so one read is enough. Empty for parity.
    pub fn fragment_range(&self, fragment: usize, range: Range<u64>) -> Result<Range<u64>, CodingError> {
        self.coding.check_fragment(fragment)?;
        check_range(&range, self.total_bytes)?;
        if self.coding.is_copies() {
            return Ok(range);
        }
        if fragment >= self.coding.k() {
            return Ok(0..0);
        }
        Ok(self.bytes_before(fragment, range.start)..self.bytes_before(fragment, range.end))
    }

    /// Number of bytes in a data fragment that precede byte `at` of the artifact.
    fn bytes_before(&self, fragment: usize, at: u64) -> u64 {
        let stripe = at / self.full_stripe();
        let start = stripe * self.full_stripe();
        let shard = shard_bytes(self.coding, (self.total_bytes - start).min(self.full_stripe()) as usize);
        let within = ((at - start) as usize).saturating_sub(fragment * shard).min(shard);
        stripe * UNIT_BYTES as u64 + within as u64
    }

    /// Returns the piece that starts at byte `at` and ends at `end` or earlier. Requires `at` <
    /// `end` ≤ the artifact's size.
    fn piece(&self, at: u64, end: u64) -> Piece {
        let stripe = at / self.full_stripe();
        let start = stripe * self.full_stripe();
        let stripe_bytes = (self.total_bytes - start).min(self.full_stripe()) as usize;
        let shard = shard_bytes(self.coding, stripe_bytes);
        let within = (at - start) as usize;
        let (fragment, skip) = (within / shard, within % shard);
        let bytes = (end - at).min((shard - skip) as u64) as usize;
        Piece { stripe, fragment, offset: stripe * UNIT_BYTES as u64 + skip as u64, bytes }
    }

    fn full_stripe(&self) -> u64 {
        self.coding.stripe_bytes() as u64
    }
}
