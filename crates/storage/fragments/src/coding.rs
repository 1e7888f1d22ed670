//! Erasure codes for artifacts. Pure: no file, clock, thread, socket or random number.
//!
//! A [`Coding`] splits an artifact into k data fragments, which hold its plain bytes, and adds m
//! parity fragments. Any k fragments are enough to restore the artifact. Callers transport and
//! verify the fragments; this module doesn't detect changed bytes.
//! - `layout` computes where each byte of an artifact is. It is the same for every code.
//! - `encoder` turns bytes into shards, one stripe at a time.
//! - `decoder` turns shards into bytes or into a lost fragment, one stripe at a time.
//! - `combination` computes a lost shard as a linear combination of available shards.
//!
//! Invariant: the same bytes and `code_id` give the same fragments on every machine and in every
//! version. Golden vectors check this.

#![cfg_attr(not(test), warn(clippy::disallowed_methods, clippy::disallowed_types))]

mod combination;
mod decoder;
mod encoder;
mod layout;

use raftgrid_proto::erasure_code::FAMILY_REED_SOLOMON;

pub use decoder::{Decoder, Rebuilder};
pub use encoder::{Encoder, Stripe};
pub use layout::Layout;
pub use raftgrid_proto::erasure_code::{
    CODE_PLAIN_COPIES, DATA_FRAGMENTS_MAX, PARITY_FRAGMENTS_MAX, SHARD_ALIGN_BYTES, UNIT_BYTES,
};

/// Smaller artifacts are copied instead of encoded, because messages and fsyncs would cost more
/// than the bytes saved.
pub const CODED_BYTES_MIN: u64 = 128 * 1024;

/// Why bytes can't be encoded or decoded. A retry with the same arguments never helps.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CodingError {
    /// There is no code with these parameters.
    #[error("failed to encode: no code has {k} data and {m} parity fragments")]
    Unsupported { k: usize, m: usize },
    /// The artifact was written by a newer version with more codes.
    #[error("failed to decode: this version does not know code {code_id:#x}")]
    UnknownCode {
        /// The `code_id` in the artifact's row.
        code_id: u32,
    },
    /// The number of fragments doesn't match the code.
    #[error("failed to decode: code {code_id:#x} does not have {found} fragments")]
    FragmentCount {
        /// The `code_id` in the artifact's row.
        code_id: u32,
        found: usize,
    },
    /// More fragments are needed.
    #[error("failed to decode: {needed} fragments are needed, {found} are available")]
    TooFewFragments {
        /// The k of the code.
        needed: usize,
        /// Number of distinct fragments.
        found: usize,
    },
    /// Fragments are numbered from 0.
    #[error("failed to decode: there is no fragment {fragment} of {fragments}")]
    NoSuchFragment {
        fragment: usize,
        /// k + m.
        fragments: usize,
    },
    /// A fragment was listed twice.
    #[error("failed to decode: fragment {fragment} is given twice")]
    FragmentTwice { fragment: usize },
    /// Each source needs exactly one shard.
    #[error("failed to decode: {expected} shards are needed for a stripe, {found} were given")]
    ShardCount {
        /// The k of the code.
        expected: usize,
        found: usize,
    },
    /// The shard is incomplete or belongs to another artifact.
    #[error(
        "failed to decode: the shard of fragment {fragment} in stripe {stripe} has {found} \
         bytes instead of {expected}"
    )]
    ShardLength { fragment: usize, stripe: u64, expected: usize, found: usize },
    /// Stripes are numbered from 0.
    #[error("failed to decode: there is no stripe {stripe} of {stripes}")]
    NoSuchStripe { stripe: u64, stripes: u64 },
}

/// A code with k data fragments, which hold the plain bytes, and m parity fragments. Any k of them
/// restore the artifact. With k = 1 they are plain copies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Coding {
    k: usize,
    m: usize,
}

impl Coding {
    /// Chooses the code of an artifact. Each of the `live` voters gets one fragment, and `failures`
    /// of them may be lost (`placement::failures_survived`).
    ///
    /// The result is plain copies on `failures` + 1 voters if the artifact is small, if no more
    /// than `failures` + 1 voters are live, or if `failures` is 0.
    pub fn choose(live: usize, failures: usize, total_bytes: u64) -> Self {
        if total_bytes < CODED_BYTES_MIN {
            return Self::copies(failures);
        }
        let k = live.saturating_sub(failures).min(DATA_FRAGMENTS_MAX);
        Self::new(k, failures).unwrap_or(Self::copies(failures))
    }

    /// Plain copies: `m` + 1 of them.
    pub fn copies(m: usize) -> Self {
        Self { k: 1, m }
    }

    /// Returns the code with `k` data and `m` parity fragments. Encoding without parity is refused,
    /// because it would be less safe than a single copy.
    pub fn new(k: usize, m: usize) -> Result<Self, CodingError> {
        let coded =
            (2..=DATA_FRAGMENTS_MAX).contains(&k) && (1..=PARITY_FRAGMENTS_MAX).contains(&m);
        if k == 1 || coded { Ok(Self { k, m }) } else { Err(CodingError::Unsupported { k, m }) }
    }

    /// Returns the code of an artifact from its row's `code_id` and number of fragments.
    pub fn from_code_id(code_id: u32, fragments: usize) -> Result<Self, CodingError> {
        let count = CodingError::FragmentCount { code_id, found: fragments };
        if code_id == CODE_PLAIN_COPIES {
            return fragments.checked_sub(1).map(Self::copies).ok_or(count);
        }
        let [_, _, k, m] = code_id.to_be_bytes();
        let coding = Self { k: k.into(), m: m.into() };
        if k < 2 || Self::new(coding.k, coding.m).is_err() || coding.code_id() != code_id {
            return Err(CodingError::UnknownCode { code_id });
        }
        if coding.fragments() == fragments { Ok(coding) } else { Err(count) }
    }

    /// Returns the id that is stored in the artifact's row: 0 for plain copies, otherwise one byte
    /// each for family, k and m (`0x010201` is Reed-Solomon with k = 2 and m = 1).
    pub fn code_id(self) -> u32 {
        if self.is_copies() {
            return CODE_PLAIN_COPIES;
        }
        // `new` ensures that both are at most 16 if k is not 1.
        u32::from_be_bytes([0, FAMILY_REED_SOLOMON, self.k as u8, self.m as u8])
    }

    /// Number of data fragments, and of the fragments that a read needs.
    pub fn k(self) -> usize {
        self.k
    }

    /// Number of parity fragments, and of the fragments that may be lost.
    pub fn m(self) -> usize {
        self.m
    }

    /// Number of all fragments. 0..k are data, k..k + m are parity.
    pub fn fragments(self) -> usize {
        self.k + self.m
    }

    /// Whether every fragment is the whole artifact.
    pub fn is_copies(self) -> bool {
        self.k == 1
    }

    /// Bytes of the artifact in a full stripe.
    pub fn stripe_bytes(self) -> usize {
        self.k * UNIT_BYTES
    }

    /// Length in bytes of each fragment of an artifact with `total_bytes`. All fragments have the
    /// same length.
    pub fn fragment_bytes(self, total_bytes: u64) -> u64 {
        Layout::new(self, total_bytes).fragment_bytes()
    }

    fn check_fragment(self, fragment: usize) -> Result<(), CodingError> {
        if fragment < self.fragments() {
            Ok(())
        } else {
            Err(CodingError::NoSuchFragment { fragment, fragments: self.fragments() })
        }
    }
}
