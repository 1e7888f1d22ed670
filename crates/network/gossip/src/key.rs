//! Authenticates datagrams. Each one ends with an HMAC-SHA256 of the bytes before it.

use ring::hmac;

pub(crate) const TAG_BYTES: usize = 32;

/// Belongs to one secret, one cluster name and one version of the format.
pub struct Key(hmac::Key);

impl Key {
    pub fn new(secret: &[u8], cluster_name: &str) -> Self {
        let purpose = format!("raftgrid/gossip/v1/{cluster_name}");
        let derived = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, secret), purpose.as_bytes());
        Self(hmac::Key::new(hmac::HMAC_SHA256, derived.as_ref()))
    }

    pub fn sign(&self, mut content: Vec<u8>) -> Vec<u8> {
        let tag = hmac::sign(&self.0, &content);
        content.extend_from_slice(tag.as_ref());
        content
    }

    /// Returns the content, or `None` if this key didn't sign it.
    pub fn verify<'a>(&self, datagram: &'a [u8]) -> Option<&'a [u8]> {
        let (content, tag) = datagram.split_at(datagram.len().checked_sub(TAG_BYTES)?);
        hmac::verify(&self.0, content, tag).is_ok().then_some(content)
    }
}
