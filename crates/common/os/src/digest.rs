//! Hashes of large files. Pure crates hash only short inputs, and use `sha2`.
//!
//! On a processor without instructions for SHA-256, ring's code is about twice as fast as `sha2`,
//! and BLAKE3 more than ten times as fast as ring.

use std::io;

use blake3::hazmat::{
    ChainingValue, HasherExt, Mode, merge_subtrees_non_root, merge_subtrees_root,
};
use ring::digest::{Context, SHA256};

/// The size of a [`Blake3Block`]. It must be a power of two, and it fits into a processor's cache.
pub const BLAKE3_BLOCK_BYTES: usize = 256 * 1024;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Algorithm {
    /// For files that enter or leave the cluster.
    #[default]
    Sha256,
    /// For the files of a training's rounds (decision 0088).
    Blake3,
}

/// Takes a file in pieces of any size.
#[derive(Clone)]
pub struct Hasher(Box<State>);

#[derive(Clone)]
#[expect(clippy::large_enum_variant, reason = "it is in a box")]
enum State {
    Sha256(Context),
    Blake3(blake3::Hasher),
}

impl Hasher {
    pub fn new(algorithm: Algorithm) -> Self {
        match algorithm {
            Algorithm::Sha256 => Self::sha256(),
            Algorithm::Blake3 => Self::blake3(),
        }
    }

    pub fn sha256() -> Self {
        Self(Box::new(State::Sha256(Context::new(&SHA256))))
    }

    pub fn blake3() -> Self {
        Self(Box::new(State::Blake3(blake3::Hasher::new())))
    }

    pub fn update(&mut self, data: &[u8]) {
        match self.0.as_mut() {
            State::Sha256(context) => context.update(data),
            State::Blake3(hasher) => _ = hasher.update(data),
        }
    }

    /// Returns the digest of the pieces so far.
    pub fn digest(&self) -> [u8; 32] {
        match self.0.as_ref() {
            State::Sha256(context) => {
                context.clone().finish().as_ref().try_into().expect("a SHA-256 has 32 bytes")
            }
            State::Blake3(hasher) => hasher.finalize().into(),
        }
    }

    /// Returns the digest of a file that ends with `data`.
    pub fn digest_with(mut self, data: &[u8]) -> [u8; 32] {
        self.update(data);
        self.digest()
    }
}

impl io::Write for Hasher {
    fn write(&mut self, data: &[u8]) -> io::Result<usize> {
        self.update(data);
        Ok(data.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// The hash of one block of a file. BLAKE3 is a tree, so any thread can hash any block.
#[derive(Clone, Copy, Debug)]
pub struct Blake3Block(ChainingValue);

impl Blake3Block {
    /// `offset` is a multiple of `BLAKE3_BLOCK_BYTES`. `data` has so many bytes, or at least one at
    /// the end of the file.
    pub fn new(offset: u64, data: &[u8]) -> Self {
        Self(blake3::Hasher::new().set_input_offset(offset).update(data).finalize_non_root())
    }

    /// Returns the BLAKE3 of a file from its blocks. Panics if it has only one.
    pub fn digest(blocks: &[Self]) -> [u8; 32] {
        let (left, right) = Self::children(blocks);
        merge_subtrees_root(&left, &right, Mode::Hash).into()
    }

    fn subtree(blocks: &[Self]) -> ChainingValue {
        if let [only] = blocks {
            return only.0;
        }
        let (left, right) = Self::children(blocks);
        merge_subtrees_non_root(&left, &right, Mode::Hash)
    }

    /// The left child has the largest power of two of the blocks that leaves some for the right.
    fn children(blocks: &[Self]) -> (ChainingValue, ChainingValue) {
        let (left, right) = blocks.split_at(1 << (blocks.len() - 1).ilog2());
        (Self::subtree(left), Self::subtree(right))
    }
}

impl std::fmt::Debug for Hasher {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.debug_struct("Hasher").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pieces_give_the_published_digests() {
        for (mut hasher, expected) in [
            (Hasher::sha256(), "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad"),
            (Hasher::blake3(), "6437b3ac38465133ffb63b75273a8db548c558465d79db03fd359c6cd5bd9d85"),
        ] {
            hasher.update(b"a");
            assert_eq!(raftgrid_base::hex::encode(&hasher.digest_with(b"bc")), expected);
        }
    }

    #[test]
    fn blocks_give_the_blake3_of_their_file() {
        let bytes = raftgrid_base::SplitMix64::new(1).bytes(9 * BLAKE3_BLOCK_BYTES);
        for count in 1..9 {
            for rest in [1, 1024, BLAKE3_BLOCK_BYTES] {
                let file = &bytes[..count * BLAKE3_BLOCK_BYTES + rest];
                let offsets = (0..).step_by(BLAKE3_BLOCK_BYTES);
                let blocks = offsets.zip(file.chunks(BLAKE3_BLOCK_BYTES));
                let blocks: Vec<_> = blocks.map(|(at, data)| Blake3Block::new(at, data)).collect();
                assert_eq!(blake3::hash(file), Blake3Block::digest(&blocks), "{count}, {rest}");
            }
        }
    }
}
