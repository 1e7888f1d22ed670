//! The public keys of a provider, from its JWKS (RFC 7517).

use jsonwebtoken::jwk::{
    AlgorithmParameters, EllipticCurve, Jwk, KeyAlgorithm, KeyOperations, PublicKeyUse,
};
use jsonwebtoken::{Algorithm, AlgorithmFamily, DecodingKey, Header};
use serde_json::Value;

use crate::error::KeysError;

#[derive(Default)]
pub(crate) struct Keys(Vec<Key>);

struct Key {
    jwk: Jwk,
    decoding: DecodingKey,
    /// The key decides which algorithms a token may name.
    algorithms: Vec<Algorithm>,
}

impl Keys {
    /// Leaves out keys that can't check signatures. Providers also list keys for encryption.
    pub(crate) fn parse(jwks: &[u8]) -> Result<Self, KeysError> {
        let jwks: Value = serde_json::from_slice(jwks).map_err(KeysError::NotJson)?;
        let listed = jwks["keys"].as_array().ok_or(KeysError::NotJwks)?;
        Ok(Self(listed.iter().filter_map(Key::parse).collect()))
    }

    pub(crate) fn count(&self) -> usize {
        self.0.len()
    }

    /// Ignores the order, which some providers change with each answer.
    pub(crate) fn same_as(&self, other: &Self) -> bool {
        self.is_within(other) && other.is_within(self)
    }

    fn is_within(&self, other: &Self) -> bool {
        self.0.iter().all(|key| other.0.iter().any(|it| it.jwk == key.jwk))
    }

    /// Returns the key with the token's `kid` and algorithm. Without a `kid`, only one key may fit.
    pub(crate) fn find(&self, header: &Header) -> Option<&DecodingKey> {
        let mut fitting = self.0.iter().filter(|key| key.algorithms.contains(&header.alg));
        let found = match header.kid {
            Some(_) => fitting.find(|key| key.jwk.common.key_id == header.kid),
            None => fitting.next().filter(|_| fitting.next().is_none()),
        };
        found.map(|key| &key.decoding)
    }
}

impl Key {
    fn parse(listed: &Value) -> Option<Self> {
        let jwk: Jwk = serde_json::from_value(listed.clone()).ok()?;
        let common = &jwk.common;
        let is_for_signatures = common
            .public_key_use
            .as_ref()
            .is_none_or(|it| *it == PublicKeyUse::Signature)
            && common.key_operations.as_ref().is_none_or(|it| it.contains(&KeyOperations::Verify));
        let mut algorithms = possible_algorithms(&jwk.algorithm);
        algorithms
            .retain(|it| common.key_algorithm.is_none_or(|named| named == KeyAlgorithm::from(*it)));
        if !is_for_signatures || algorithms.is_empty() {
            return None;
        }
        Some(Self { decoding: DecodingKey::from_jwk(&jwk).ok()?, jwk, algorithms })
    }
}

/// A symmetric key has none: all who can read it could sign.
fn possible_algorithms(key: &AlgorithmParameters) -> Vec<Algorithm> {
    match key {
        AlgorithmParameters::RSA(_) => AlgorithmFamily::Rsa.algorithms().to_vec(),
        AlgorithmParameters::EllipticCurve(key) if key.curve == EllipticCurve::P256 => {
            vec![Algorithm::ES256]
        }
        AlgorithmParameters::EllipticCurve(key) if key.curve == EllipticCurve::P384 => {
            vec![Algorithm::ES384]
        }
        AlgorithmParameters::OctetKeyPair(key) if key.curve == EllipticCurve::Ed25519 => {
            vec![Algorithm::EdDSA]
        }
        _ => Vec::new(),
    }
}
