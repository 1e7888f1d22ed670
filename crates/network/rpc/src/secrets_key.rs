//! The key that encrypts secrets. It is in a file of each replica, and never in the log or a
//! backup.

use std::io;
use std::path::Path;

use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::rand::{SecureRandom, SystemRandom};
use sha2::{Digest, Sha256};

/// Bytes that the file must have.
const KEY_BYTES_MIN: usize = 32;

/// Returns the content of a new file for [`SecretsKey::read`].
pub fn generate() -> String {
    let mut secret = [0; KEY_BYTES_MIN];
    SystemRandom::new().fill(&mut secret).expect("the kernel has random numbers");
    raftgrid_base::hex::encode(&secret)
}

/// Encrypts with ChaCha20-Poly1305 and a random nonce, which begins the ciphertext.
pub struct SecretsKey(LessSafeKey);

impl SecretsKey {
    /// Fails if the file can't be read or is too short. White space around its content doesn't
    /// count.
    pub fn read(path: &Path) -> io::Result<Self> {
        let content = std::fs::read(path)?;
        if content.trim_ascii().len() < KEY_BYTES_MIN {
            return Err(io::Error::other(format!(
                "it must have at least {KEY_BYTES_MIN} random bytes"
            )));
        }
        Ok(Self::derive(content.trim_ascii()))
    }

    /// The key is the SHA-256 of `secret`, so that must be random and no password.
    pub fn derive(secret: &[u8]) -> Self {
        let key = UnboundKey::new(&CHACHA20_POLY1305, &Sha256::digest(secret));
        Self(LessSafeKey::new(key.expect("a SHA-256 has the length of a key")))
    }

    /// The result can't be decrypted for another group or name. `None`: there are no random
    /// numbers.
    pub fn encrypt(&self, group: &str, name: &str, value: &str) -> Option<Vec<u8>> {
        let mut nonce = [0; NONCE_LEN];
        let mut bytes = value.as_bytes().to_vec();
        SystemRandom::new().fill(&mut nonce).ok()?;
        self.0
            .seal_in_place_append_tag(
                Nonce::assume_unique_for_key(nonce),
                place(group, name),
                &mut bytes,
            )
            .ok()?;
        Some([&nonce[..], &bytes].concat())
    }

    /// Returns `None` if another key has encrypted the value.
    pub fn decrypt(&self, group: &str, name: &str, mut ciphertext: Vec<u8>) -> Option<String> {
        let (nonce, rest) = ciphertext.split_first_chunk_mut::<NONCE_LEN>()?;
        let value = self
            .0
            .open_in_place(Nonce::assume_unique_for_key(*nonce), place(group, name), rest)
            .ok()?;
        String::from_utf8(value.to_vec()).ok()
    }
}

fn place(group: &str, name: &str) -> Aad<String> {
    Aad::from(format!("{group}/{name}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(content: &str) -> io::Result<SecretsKey> {
        let file = tempfile::NamedTempFile::new().expect("a file");
        std::fs::write(file.path(), content).expect("writable");
        SecretsKey::read(file.path())
    }

    #[test]
    fn only_the_same_key_group_and_name_decrypt_a_value() {
        let [own, other] = ["a", "b"].map(|letter| key(&letter.repeat(32)).expect("long enough"));
        let ciphertext = own.encrypt("lab", "TOKEN", "hunter2").expect("random numbers");
        assert_eq!(own.decrypt("lab", "TOKEN", ciphertext.clone()).as_deref(), Some("hunter2"));
        for (key, group, name) in
            [(&other, "lab", "TOKEN"), (&own, "eve", "TOKEN"), (&own, "lab", "OTHER")]
        {
            assert_eq!(key.decrypt(group, name, ciphertext.clone()), None);
        }
        assert_eq!(own.decrypt("lab", "TOKEN", Vec::new()), None);
        assert!(key("short").is_err());
    }
}
