//! An identity provider for the tests.

mod loading;
mod mapping;
mod tokens;

use std::time::Duration;

use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine};
use raftgrid_proto::v1::AccessRole;
use ring::rand::SystemRandom;
use ring::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, KeyPair};
use serde_json::{Value, json};

use crate::{Config, KeySource, Mapping, Verifier};

/// 1 January 2100, in Unix seconds.
const EXPIRY_S: u64 = 4_102_444_800;
/// Longer than any test.
const NEVER: Duration = Duration::from_secs(3_600);
const SOON: Duration = Duration::from_millis(5);

fn claims() -> Value {
    json!({"iss": "https://id.example", "aud": "raftgrid", "sub": "anna", "exp": EXPIRY_S})
}

fn default_mapping() -> Mapping {
    Mapping {
        name_claim: "sub".to_owned(),
        roles_claim: "roles".to_owned(),
        groups_claim: "groups".to_owned(),
        roles: Vec::new(),
        default_role: Some(AccessRole::ROLE_READER),
        groups: Vec::new(),
    }
}

fn config(keys: KeySource) -> Config {
    Config {
        issuer: "https://id.example".to_owned(),
        audience: "raftgrid".to_owned(),
        keys,
        mapping: default_mapping(),
        reload_interval: NEVER,
        reload_interval_min: SOON,
    }
}

fn encode(bytes: impl AsRef<[u8]>) -> String {
    BASE64_URL_SAFE_NO_PAD.encode(bytes)
}

/// Returns the part of a token that is signed.
fn message(header: &Value, claims: &Value) -> String {
    format!("{}.{}", encode(header.to_string()), encode(claims.to_string()))
}

fn jwks(keys: &[Value]) -> String {
    json!({ "keys": keys }).to_string()
}

#[track_caller]
fn assert_refused(verifier: &Verifier, token: &str, words: &str) {
    let why = verifier.verify(token).expect_err(words).to_string();
    assert!(
        why.contains(words) && why.len() < 200 && !why.contains('\n'),
        "expected {words:?}: {why}"
    );
}

/// A new key for ES256.
struct Signer {
    id: &'static str,
    pair: EcdsaKeyPair,
}

impl Signer {
    fn new(id: &'static str) -> Self {
        let algorithm = &ECDSA_P256_SHA256_FIXED_SIGNING;
        let random = SystemRandom::new();
        let pkcs8 = EcdsaKeyPair::generate_pkcs8(algorithm, &random).unwrap();
        Self { id, pair: EcdsaKeyPair::from_pkcs8(algorithm, pkcs8.as_ref(), &random).unwrap() }
    }

    fn public_key(&self) -> &[u8] {
        self.pair.public_key().as_ref()
    }

    fn jwk(&self) -> Value {
        let (x, y) = self.public_key()[1..].split_at(32);
        json!({"kty": "EC", "crv": "P-256", "kid": self.id, "x": encode(x), "y": encode(y)})
    }

    fn sign(&self, claims: &Value) -> String {
        self.sign_with(&json!({"alg": "ES256", "kid": self.id}), claims)
    }

    fn sign_with(&self, header: &Value, claims: &Value) -> String {
        let message = message(header, claims);
        let signature = self.pair.sign(&SystemRandom::new(), message.as_bytes()).unwrap();
        format!("{message}.{}", encode(signature))
    }
}
