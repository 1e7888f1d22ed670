//! Valid and forged tokens.

use raftgrid_proto::v1::AccessRole;
use raftgrid_telemetry::{Registry, silent};
use ring::hmac;
use serde_json::{Value, json};

use super::{EXPIRY_S, NEVER, Signer, assert_refused, claims, config, encode, jwks, message};
use crate::{Config, KeySource, Verifier};

fn verifier_with(keys: &[Value]) -> Verifier {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(file.path(), jwks(keys)).unwrap();
    let source = KeySource::new(file.path().to_str().unwrap()).unwrap();
    Verifier::start(
        Config { reload_interval_min: NEVER, ..config(source) },
        &Registry::new(),
        &silent(),
    )
    .unwrap()
}

fn with(mut object: Value, name: &str, value: Value) -> Value {
    object[name] = value;
    object
}

/// Public keys, and a token with `claims()` for each algorithm. OpenSSL has signed them.
fn examples() -> Value {
    serde_json::from_str(include_str!("examples.json")).unwrap()
}

#[test]
fn each_algorithm_accepts_its_token_and_refuses_other_claims() {
    let examples = examples();
    let verifier = verifier_with(examples["keys"].as_array().unwrap());
    for algorithm in
        ["RS256", "RS384", "RS512", "PS256", "PS384", "PS512", "ES256", "ES384", "EdDSA"]
    {
        let token = examples["tokens"][algorithm].as_str().unwrap();
        let identity = verifier.verify(token).expect(algorithm);
        assert_eq!(
            (identity.principal.as_str(), identity.role),
            ("shared/anna", AccessRole::ROLE_READER)
        );
        let parts: Vec<&str> = token.split('.').collect();
        let forged = encode(with(claims(), "sub", json!("boss")).to_string());
        assert_refused(&verifier, &format!("{}.{forged}.{}", parts[0], parts[2]), "signature");
    }
}

#[test]
fn a_key_is_used_only_for_its_algorithm_and_purpose() {
    let examples = examples();
    let rsa = &examples["keys"][0];
    let other = Signer::new("other");
    let token = |algorithm: &str| examples["tokens"][algorithm].as_str().unwrap().to_owned();
    let verifier = verifier_with(&[with(rsa.clone(), "alg", json!("RS256")), other.jwk()]);
    assert!(verifier.verify(&token("RS256")).is_ok());
    assert_refused(&verifier, &token("PS256"), "no key");
    assert_refused(
        &verifier,
        &other.sign_with(&json!({"alg": "ES384", "kid": "other"}), &claims()),
        "no key",
    );
    for (name, value) in [("use", json!("enc")), ("key_ops", json!(["encrypt"])), ("n", json!(7))] {
        let verifier = verifier_with(&[with(rsa.clone(), name, value), other.jwk()]);
        assert_refused(&verifier, &token("RS256"), "no key");
    }
}

#[test]
fn tokens_without_the_private_key_are_refused() {
    let signer = Signer::new("a");
    let attacker = Signer::new("a");
    let symmetric = json!({"kty": "oct", "kid": "a", "k": encode(signer.public_key())});
    let verifier = verifier_with(&[signer.jwk(), symmetric]);
    assert!(verifier.verify(&signer.sign(&claims())).is_ok());

    let unsigned = |algorithm: &str| message(&json!({"alg": algorithm, "kid": "a"}), &claims());
    assert_refused(&verifier, &format!("{}.", unsigned("none")), "signed JWT");
    assert_refused(&verifier, &format!("{}.", unsigned("ES256")), "signature");
    let mac = hmac::sign(
        &hmac::Key::new(hmac::HMAC_SHA256, signer.public_key()),
        unsigned("HS256").as_bytes(),
    );
    assert_refused(&verifier, &format!("{}.{}", unsigned("HS256"), encode(mac)), "shared secret");
    assert_refused(&verifier, &attacker.sign(&claims()), "signature");
    assert_refused(
        &verifier,
        &attacker.sign_with(&json!({"alg": "ES256", "jwk": attacker.jwk()}), &claims()),
        "signature",
    );
    assert_refused(
        &verifier,
        &attacker.sign_with(&json!({"alg": "ES256", "kid": "x\n".repeat(500)}), &claims()),
        "no key",
    );
    for garbage in ["", "..", "a.b.c", "a.b.c.d.e"] {
        assert_refused(&verifier, garbage, "well-formed");
    }
}

#[test]
fn a_token_needs_a_kid_if_several_keys_fit() {
    let first = Signer::new("a");
    let second = Signer::new("b");
    let token = first.sign_with(&json!({"alg": "ES256"}), &claims());
    assert!(verifier_with(&[first.jwk()]).verify(&token).is_ok());
    assert_refused(&verifier_with(&[first.jwk(), second.jwk()]), &token, "no key");
}

#[test]
fn wrong_and_missing_claims_are_refused() {
    let signer = Signer::new("a");
    let verifier = verifier_with(&[signer.jwk()]);
    assert!(
        verifier
            .verify(&signer.sign(&with(claims(), "aud", json!(["account", "raftgrid"]))))
            .is_ok()
    );
    for (name, value, words) in [
        ("iss", json!("https://id.example/"), "another issuer"),
        ("iss", json!(1), "`iss`"),
        ("aud", json!("x\n".repeat(500)), "another audience"),
        ("aud", json!([]), "another audience"),
        ("aud", json!(1), "`aud`"),
        ("exp", json!(1_000), "expired"),
        ("exp", json!(-1), "expired"),
        ("exp", json!("never"), "`exp`"),
        ("exp", Value::Null, "`exp`"),
        ("nbf", json!(EXPIRY_S), "clocks"),
        ("nbf", json!(EXPIRY_S.to_string()), "`nbf`"),
    ] {
        assert_refused(&verifier, &signer.sign(&with(claims(), name, value)), words);
    }
    for name in ["iss", "aud", "exp", "sub"] {
        let mut claims = claims();
        claims.as_object_mut().unwrap().remove(name);
        assert_refused(&verifier, &signer.sign(&claims), &format!("`{name}`"));
    }
}

#[test]
fn clocks_may_differ_by_a_minute_also_for_a_cached_token() {
    let signer = Signer::new("a");
    let verifier = verifier_with(&[signer.jwk()]);
    let token = signer.sign(&with(with(claims(), "nbf", json!(1_000)), "exp", json!(2_000)));
    let at = |now_ms: u64| verifier.verify_at(&token, now_ms).map(|identity| identity.expires_ms);
    assert!(at(939_999).unwrap_err().to_string().contains("becomes valid in 60 s"));
    assert_eq!([at(940_000), at(2_059_999)], [Ok(2_060_000), Ok(2_060_000)]);
    assert!(at(2_060_000).unwrap_err().to_string().contains("expired 60 s ago, by the clock"));
}
