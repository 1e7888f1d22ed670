//! Digests of simulated files.

use raftgrid_os::digest::Hasher;

pub fn sha256(bytes: &[u8]) -> [u8; 32] {
    Hasher::sha256().digest_with(bytes)
}

pub fn blake3(bytes: &[u8]) -> [u8; 32] {
    Hasher::blake3().digest_with(bytes)
}
