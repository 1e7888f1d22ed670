//! Encodes bytes, in pieces of any size, into stripes of k + m shards. One stripe and the library's
//! copy of it are in memory.

use reed_solomon_simd::EncoderResult;
use reed_solomon_simd::engine::DefaultEngine;
use reed_solomon_simd::rate::{HighRateEncoder, RateEncoder};

use super::layout::shard_bytes;
use super::{Coding, CodingError, UNIT_BYTES};

/// Encodes one artifact from its first byte to its last.
///
/// It selects the library's high rate explicitly. The library's automatic choice could differ
/// between versions.
pub struct Encoder {
    coding: Coding,
    /// `None` for plain copies.
    parity: Option<HighRateEncoder<DefaultEngine>>,
    /// The start of an incomplete stripe.
    partial: Vec<u8>,
    total_bytes: u64,
    finished: bool,
}

impl std::fmt::Debug for Encoder {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { coding, total_bytes, finished, .. } = self;
        write!(
            formatter,
            "Encoder {{ coding: {coding:?}, total_bytes: {total_bytes}, finished: {finished} }}"
        )
    }
}

/// The shards of one stripe, to append to their fragments.
pub struct Stripe<'shards> {
    coding: Coding,
    data: &'shards [u8],
    parity: Option<EncoderResult<'shards>>,
    shard_bytes: usize,
}

impl Encoder {
    /// Creates an encoder for one artifact. The first erasure code in a process initializes the
    /// library's tables, which takes about 10 ms and 8 MiB.
    pub fn new(coding: Coding) -> Result<Self, CodingError> {
        let parity = if coding.is_copies() {
            None
        } else {
            let made = HighRateEncoder::new(
                coding.k(),
                coding.m(),
                UNIT_BYTES,
                DefaultEngine::new(),
                None,
            );
            Some(made.map_err(|_| CodingError::Unsupported { k: coding.k(), m: coding.m() })?)
        };
        Ok(Self { coding, parity, partial: Vec::new(), total_bytes: 0, finished: false })
    }

    /// Bytes of the artifact consumed so far.
    pub fn total_bytes(&self) -> u64 {
        self.total_bytes
    }

    /// Consumes bytes from the front of `input` and returns the next complete stripe. Call it until
    /// it returns `None`, which means that all bytes are consumed.
    ///
    /// # Panics
    /// After `finish`.
    pub fn next_stripe<'shards, 'input: 'shards>(
        &'shards mut self,
        input: &mut &'input [u8],
    ) -> Option<Stripe<'shards>> {
        assert!(!self.finished, "no bytes come after the last one");
        let full = self.coding.stripe_bytes();
        if self.partial.len() == full {
            self.partial.clear();
        }
        if self.partial.is_empty() && input.len() >= full {
            // Encode complete stripes in place, without a copy.
            let (now, later) = input.split_at(full);
            *input = later;
            self.total_bytes += full as u64;
            return Some(stripe(self.coding, self.parity.as_mut(), now, UNIT_BYTES));
        }
        let (now, later) = input.split_at(input.len().min(full - self.partial.len()));
        *input = later;
        self.total_bytes += now.len() as u64;
        self.partial.extend_from_slice(now);
        if self.partial.len() < full {
            return None;
        }
        Some(stripe(self.coding, self.parity.as_mut(), &self.partial, UNIT_BYTES))
    }

    /// Returns the last stripe, padded with zeros, or `None` if the artifact ended with a full
    /// stripe.
    pub fn finish(&mut self) -> Option<Stripe<'_>> {
        let full = self.coding.stripe_bytes();
        if std::mem::replace(&mut self.finished, true)
            || self.partial.is_empty()
            || self.partial.len() == full
        {
            return None;
        }
        let shard_bytes = shard_bytes(self.coding, self.partial.len());
        self.partial.resize(shard_bytes * self.coding.k(), 0);
        if let Some(parity) = &mut self.parity {
            parity
                .reset(self.coding.k(), self.coding.m(), shard_bytes)
                .expect("a shard is a multiple of 64 bytes");
        }
        Some(stripe(self.coding, self.parity.as_mut(), &self.partial, shard_bytes))
    }
}

fn stripe<'shards>(
    coding: Coding,
    parity: Option<&'shards mut HighRateEncoder<DefaultEngine>>,
    data: &'shards [u8],
    shard_bytes: usize,
) -> Stripe<'shards> {
    let parity = parity.map(|parity| {
        for shard in data.chunks_exact(shard_bytes) {
            parity.add_original_shard(shard).expect("k shards of the length that was set");
        }
        parity.encode().expect("it has k shards")
    });
    Stripe { coding, data, parity, shard_bytes }
}

impl Stripe<'_> {
    /// Length in bytes of each shard.
    pub fn shard_bytes(&self) -> usize {
        self.shard_bytes
    }

    /// Returns the shard of a fragment.
    pub fn shard(&self, fragment: usize) -> Result<&[u8], CodingError> {
        self.coding.check_fragment(fragment)?;
        let Some(parity) = &self.parity else {
            return Ok(self.data);
        };
        Ok(match fragment.checked_sub(self.coding.k()) {
            None => &self.data[fragment * self.shard_bytes..][..self.shard_bytes],
            Some(index) => parity.recovery(index).expect("there are m parity shards"),
        })
    }

    /// Returns the shards of all fragments in order.
    pub fn shards(&self) -> impl Iterator<Item = &[u8]> {
        (0..self.coding.fragments())
            .map(|fragment| self.shard(fragment).expect("the fragment exists"))
    }
}
