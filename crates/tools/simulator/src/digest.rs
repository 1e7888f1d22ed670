//! Digests of simulated files.

use raftgrid_os::digest::Hasher;
use raftgrid_proto::v1::ArtifactRow;

/// Returns whether the bytes have each digest that the row knows.
pub fn are_bytes_of(row: &ArtifactRow, bytes: &[u8]) -> bool {
    (row.digest.is_empty() || row.digest == sha256(bytes))
        && (row.blake3.is_empty() || row.blake3 == blake3(bytes))
}

pub fn sha256(bytes: &[u8]) -> [u8; 32] {
    Hasher::sha256().digest_with(bytes)
}

pub fn blake3(bytes: &[u8]) -> [u8; 32] {
    Hasher::blake3().digest_with(bytes)
}
