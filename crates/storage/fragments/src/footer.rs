//! The footer of a fragment file, with the checksums and the size of its data.
//!
//! Layout, little-endian: data, table (u32 CRC-32C for each block of 64 KiB), size (u64), digest
//! (32 bytes), CRC-32C of table, size and digest (u32), magic (8 bytes). A file without a complete
//! footer is an unfinished upload, not a fragment.
//!
//! The digest of a whole artifact is the SHA-256 of its data. That of an erasure-coded fragment is
//! a *table digest*, which needs no second pass over the data. docs/internals/storage-format.md
//! says what it can miss.

use sha2::{Digest, Sha256};

use crate::limits::BLOCK_BYTES;

/// The first bytes of each table digest.
const TABLE_DIGEST_TAG: [u8; 8] = *b"crc32c:1";
const MAGIC: [u8; 8] = *b"rgfrag01";
const TAIL_BYTES: usize = 8 + 32 + 4 + 8;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Footer {
    /// Bytes of data.
    pub total_bytes: u64,
    /// SHA-256 of the data, or its table digest.
    pub digest: [u8; 32],
    /// CRC-32C of each block of `BLOCK_BYTES`. The last block may be shorter.
    pub blocks: Vec<u32>,
}

/// The footer is missing or invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("failed to read a fragment: its footer is corrupt or missing")]
pub struct FooterError;

/// Number of blocks in a fragment of this size.
pub fn block_count(total_bytes: u64) -> u64 {
    total_bytes.div_ceil(BLOCK_BYTES as u64)
}

/// Length in bytes of the footer of a fragment of this size.
pub fn footer_bytes(total_bytes: u64) -> u64 {
    block_count(total_bytes) * 4 + TAIL_BYTES as u64
}

/// Returns the table digest of data with this size and these checksums: the SHA-256 of both, with a
/// tag in place of its first bytes.
pub fn table_digest(total_bytes: u64, blocks: &[u32]) -> [u8; 32] {
    let mut hash = Sha256::new_with_prefix(total_bytes.to_le_bytes());
    blocks.iter().for_each(|block| hash.update(block.to_le_bytes()));
    let mut digest: [u8; 32] = hash.finalize().into();
    digest[..TABLE_DIGEST_TAG.len()].copy_from_slice(&TABLE_DIGEST_TAG);
    digest
}

pub(crate) fn is_table_digest(digest: &[u8; 32]) -> bool {
    digest.starts_with(&TABLE_DIGEST_TAG)
}

impl Footer {
    /// Returns the bytes to write after the data.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(self.blocks.len() * 4 + TAIL_BYTES);
        for block in &self.blocks {
            out.extend_from_slice(&block.to_le_bytes());
        }
        out.extend_from_slice(&self.total_bytes.to_le_bytes());
        out.extend_from_slice(&self.digest);
        let crc = crc32c::crc32c(&out);
        out.extend_from_slice(&crc.to_le_bytes());
        out.extend_from_slice(&MAGIC);
        out
    }

    /// Reads the size of the data from the last bytes of a file. `tail` must have at least
    /// `FIXED_BYTES`.
    pub fn total_bytes_of(tail: &[u8]) -> Result<u64, FooterError> {
        let fixed = tail
            .len()
            .checked_sub(TAIL_BYTES)
            .and_then(|start| tail.get(start..))
            .ok_or(FooterError)?;
        if fixed[44..] != MAGIC {
            return Err(FooterError);
        }
        Ok(u64::from_le_bytes(fixed[..8].try_into().map_err(|_| FooterError)?))
    }

    /// Parses and verifies a whole footer.
    pub fn decode(bytes: &[u8]) -> Result<Self, FooterError> {
        let total_bytes = Self::total_bytes_of(bytes)?;
        if bytes.len() as u64 != footer_bytes(total_bytes) {
            return Err(FooterError);
        }
        let body = &bytes[..bytes.len() - 12];
        let crc = &bytes[bytes.len() - 12..bytes.len() - 8];
        if crc32c::crc32c(body).to_le_bytes() != *crc {
            return Err(FooterError);
        }
        let table = &body[..body.len() - 40];
        let digest = body[body.len() - 32..].try_into().map_err(|_| FooterError)?;
        let blocks = table.as_chunks().0.iter().copied().map(u32::from_le_bytes).collect();
        Ok(Self { total_bytes, digest, blocks })
    }
}

/// Length of the fixed part at the end of the footer, which determines the length of the rest.
pub const FIXED_BYTES: usize = TAIL_BYTES;

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn a_footer_reads_back_and_any_flipped_bit_is_noticed(
            total in 0u64..1_000_000,
            digest: [u8; 32],
            flip: proptest::sample::Index,
            bit in 0u8..8,
        ) {
            let blocks = (0..block_count(total)).map(|block| block as u32 * 7).collect();
            let footer = Footer { total_bytes: total, digest, blocks };
            let mut bytes = footer.encode();
            prop_assert_eq!(Footer::decode(&bytes), Ok(footer));
            let at = flip.index(bytes.len());
            bytes[at] ^= 1 << bit;
            prop_assert!(Footer::decode(&bytes).is_err());
        }
    }
}
