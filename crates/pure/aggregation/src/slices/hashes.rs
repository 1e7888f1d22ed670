//! The hashes of slices. A message has those of a whole file in one list, without separators.

use raftgrid_proto::v1::Slice;

/// A BLAKE3.
pub type SliceHash = [u8; 32];

/// Returns the hash of everything in the slice.
pub fn hash_of(slice: &Slice) -> SliceHash {
    let mut values = blake3::Hasher::new();
    let mut rest = blake3::Hasher::new();
    for piece in &slice.pieces {
        // BLAKE3 is fastest for long inputs that begin at its first byte.
        values.reset().update(&piece.values);
        rest.update(values.finalize().as_bytes());
        rest.update(&[piece.encoding as u8, u8::from(piece.is_change)]);
        rest.update(&(piece.scales.len() as u64).to_le_bytes());
        rest.update(&piece.scales);
    }
    rest.finalize().into()
}

/// Returns whether a list has exactly so many hashes.
pub fn has_hashes(hashes: &[u8], count: usize) -> bool {
    hashes.len() == count * size_of::<SliceHash>()
}

/// Panics unless the list has a hash with this index.
pub fn hash_at(hashes: &[u8], index: usize) -> &SliceHash {
    &hashes.as_chunks().0[index]
}

/// Returns the digest by which the ledger names an update, from the hashes of its slices.
pub fn update_digest(hashes: &[SliceHash]) -> [u8; 32] {
    blake3::hash(hashes.as_flattened()).into()
}
