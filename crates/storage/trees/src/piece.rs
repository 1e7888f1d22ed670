//! The parts of a file's content.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;

use raftgrid_base::hex;
use raftgrid_os::digest::Hasher;
use serde::{Deserialize, Serialize};

use crate::error::TreeError;

/// Only pieces from before format 5 have a SHA-256.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub enum Digest {
    Blake3([u8; 32]),
    Sha256([u8; 32]),
}

const SHA256_PREFIX: &str = "sha256:";

impl Digest {
    pub fn of(bytes: &[u8]) -> Self {
        Self::Blake3(Hasher::blake3().digest_with(bytes))
    }

    pub fn as_bytes(&self) -> &[u8; 32] {
        let (Self::Blake3(bytes) | Self::Sha256(bytes)) = self;
        bytes
    }

    pub fn matches(&self, bytes: &[u8]) -> bool {
        self.hasher().digest_with(bytes) == *self.as_bytes()
    }

    fn hasher(&self) -> Hasher {
        match self {
            Self::Blake3(_) => Hasher::blake3(),
            Self::Sha256(_) => Hasher::sha256(),
        }
    }

    pub(crate) fn parse_hex(text: &str) -> Result<[u8; 32], TreeError> {
        let bytes = hex::decode(text).and_then(|bytes| bytes.try_into().ok());
        bytes.ok_or(TreeError::Malformed("a digest doesn't have 32 bytes"))
    }
}

impl From<Digest> for String {
    fn from(digest: Digest) -> Self {
        match digest {
            Digest::Blake3(bytes) => hex::encode(&bytes),
            Digest::Sha256(bytes) => format!("{SHA256_PREFIX}{}", hex::encode(&bytes)),
        }
    }
}

impl TryFrom<String> for Digest {
    type Error = TreeError;

    fn try_from(text: String) -> Result<Self, TreeError> {
        match text.strip_prefix(SHA256_PREFIX) {
            Some(digits) => Self::parse_hex(digits).map(Self::Sha256),
            None => Self::parse_hex(&text).map(Self::Blake3),
        }
    }
}

/// A range of a chunk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Piece {
    /// The id of the chunk's artifact.
    pub chunk: u64,
    pub offset: u64,
    pub bytes: u32,
    /// Covers only this range, so a reader can verify it alone.
    pub digest: Digest,
}

impl Piece {
    /// Returns its place in its chunk.
    pub fn range(&self) -> Range<u64> {
        self.offset..self.offset.saturating_add(self.bytes.into())
    }

    /// Whether a file has its bytes at this offset.
    pub fn is_in(&self, file: &File, offset: u64) -> io::Result<bool> {
        const READ_BYTES: usize = 1 << 20;
        let mut hasher = self.digest.hasher();
        let mut buffer = vec![0; READ_BYTES.min(self.bytes as usize)];
        for start in (0..self.bytes as usize).step_by(READ_BYTES) {
            let part = &mut buffer[..READ_BYTES.min(self.bytes as usize - start)];
            match file.read_exact_at(part, offset + start as u64) {
                Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(false),
                read => read?,
            }
            hasher.update(part);
        }
        Ok(hasher.digest() == *self.digest.as_bytes())
    }
}
