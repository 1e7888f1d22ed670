//! Hashes of large files. Pure crates hash only short inputs, and use `sha2`.
//!
//! On a processor without instructions for SHA-256, ring's code is about twice as fast as `sha2`,
//! and BLAKE3 more than ten times as fast as ring.

use ring::digest::{Context, SHA256};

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
    /// For digests that identify an artifact, or that users see.
    pub fn sha256() -> Self {
        Self(Box::new(State::Sha256(Context::new(&SHA256))))
    }

    /// For the model that each worker computes in each round.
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
}
