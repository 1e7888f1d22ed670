//! A real replica with an identity provider.

use std::path::Path;

use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine};
use raftgrid_client::ClientError;
use raftgrid_proto::v1::{AccessRole, ProofKind};
use raftgrid_rpc::token::Token;
use ring::signature::{Ed25519KeyPair, KeyPair};
use serde_json::json;

use crate::harness::{Cluster, free_port, wait_for};

/// 1 January 2100, in Unix seconds.
const EXPIRY_S: u64 = 4_102_444_800;

fn key_pair() -> Ed25519KeyPair {
    Ed25519KeyPair::from_seed_unchecked(&[7; 32]).expect("a seed has 32 bytes")
}

fn token(role: &str, expiry_s: u64) -> Token {
    // As many groups as Microsoft Entra ID puts into a token, each with the length of a UUID.
    let mut groups: Vec<String> = (1..200).map(|number| format!("{number:036}")).collect();
    groups.push("cn=cv".to_owned());
    let claims = json!({
        "iss": "https://id.example", "aud": "raftgrid", "sub": "anna", "exp": expiry_s,
        "realm_access": {"roles": [role]}, "groups": groups,
    });
    let parts = [json!({"alg": "EdDSA"}), claims]
        .map(|part| BASE64_URL_SAFE_NO_PAD.encode(part.to_string()));
    let message = parts.join(".");
    let signature = BASE64_URL_SAFE_NO_PAD.encode(key_pair().sign(message.as_bytes()));
    Token::parse(&format!("{message}.{signature}")).expect("it is ASCII")
}

/// Returns the path of a new file with the public key.
fn write_keys(dir: &Path) -> String {
    let key = json!({
        "kty": "OKP",
        "crv": "Ed25519",
        "x": BASE64_URL_SAFE_NO_PAD.encode(key_pair().public_key()),
    });
    let path = dir.join("jwks.json");
    std::fs::write(&path, json!({ "keys": [key] }).to_string()).expect("writable");
    path.display().to_string()
}

/// Call it before the replicas start.
pub fn use_provider(cluster: &mut Cluster) {
    let keys = write_keys(cluster.dir.path());
    for (key, value) in [
        ("ISSUER", "https://id.example"),
        ("AUDIENCE", "raftgrid"),
        ("KEYS", keys.as_str()),
        ("ROLES_CLAIM", "realm_access.roles"),
        ("ROLES", "staff=reader, ml=submitter"),
        ("GROUPS", "cn=cv=vision"),
    ] {
        cluster.env.push((format!("RAFTGRID_JWT_{key}"), value.to_owned()));
    }
}

#[test]
fn a_jwt_gives_its_role_and_group() {
    let mut cluster = Cluster::prepare(1, &[]);
    use_provider(&mut cluster);
    cluster.start_all();
    let admin = cluster.client();
    let anna = admin.with_token(token("ml", EXPIRY_S));
    let identity = anna.whoami().expect("the JWT is valid");
    assert_eq!(
        (identity.principal.as_str(), identity.role),
        ("vision/anna", AccessRole::ROLE_SUBMITTER)
    );
    assert_eq!(
        (identity.proof, identity.expires_ms),
        (ProofKind::PROOF_JWT, (EXPIRY_S + 60) * 1_000)
    );
    anna.kv_put("groups/vision/key", b"1", "").expect("her group owns the key");
    assert!(matches!(anna.kv_put("groups/speech/key", b"1", ""), Err(ClientError::Denied(_))));

    for (token, words) in [
        (token("staff", EXPIRY_S), "has the role reader"),
        (token("guest", EXPIRY_S), "`jwt.roles`"),
        (token("ml", 1_000), "by the clock of this replica"),
    ] {
        let outcome = admin.with_token(token).kv_put("groups/vision/key", b"2", "");
        assert!(
            matches!(&outcome, Err(ClientError::Denied(why)) if why.contains(words)),
            "{words}: {outcome:?}"
        );
    }
}

#[test]
fn a_replica_starts_and_serves_while_its_provider_is_down() {
    let mut cluster = Cluster::prepare(1, &[]);
    use_provider(&mut cluster);
    cluster
        .env
        .push(("RAFTGRID_JWT_KEYS".to_owned(), format!("http://127.0.0.1:{}/keys", free_port())));
    cluster.start_all();
    wait_for("the failure in the metrics", || {
        (cluster.metrics(0).value("raftgrid_jwt_keys_failing_state") == 1.0).then_some(())
    });
    let admin = cluster.client();
    admin.kv_put("key", b"1", "").expect("other callers are served");
    let user = admin.with_token(token("ml", EXPIRY_S));
    let outcome = user.call_once(
        &raftgrid_rpc::methods::WHOAMI,
        &Default::default(),
        crate::harness::WAIT_TIMEOUT,
    );
    let tries_another_replica = matches!(
        &outcome,
        Err(ClientError::Unavailable { cause, .. }) if cause.contains("has no keys")
    );
    assert!(tries_another_replica, "{outcome:?}");
}

#[test]
fn check_config_finds_wrong_settings_of_the_provider() {
    let mut cluster = Cluster::prepare(1, &[]);
    use_provider(&mut cluster);
    let check = |key: &str, value: &str| {
        let mut command = cluster.command(0);
        command.arg("--check-config").env(format!("RAFTGRID_JWT_{key}"), value);
        let output = command.output().expect("it starts");
        (output.status.code(), String::from_utf8_lossy(&output.stderr).into_owned())
    };
    assert_eq!(check("KEYS", "https://id.example/keys"), (Some(0), String::new()));
    for (key, value) in [
        ("ISSUER", ""),
        ("AUDIENCE", ""),
        ("KEYS", ""),
        ("KEYS", "/none/jwks.json"),
        ("KEYS", "http://id.example/keys"),
        ("CA", "ca.pem"),
        ("ROLES", ""),
        ("ROLES", "ml"),
        ("ROLES", "ml=worker"),
        ("DEFAULT_ROLE", "task"),
        ("GROUPS", "cv=a/b"),
    ] {
        let (status, text) = check(key, value);
        let start = format!("`jwt.{}` = `{value}`", key.to_lowercase());
        assert!(
            status == Some(2) && text.contains(&start) && text.lines().count() == 1,
            "{start}: {text}"
        );
    }
}
