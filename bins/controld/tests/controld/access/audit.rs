//! What a replica writes down: changes, refusals and warnings, but no token.

use std::path::{Path, PathBuf};

use raftgrid_client::BackupTarget;
use raftgrid_proto::etcd;
use raftgrid_proto::v1::*;
use raftgrid_rpc::methods::{ETCD_TXN, KV_ADD, REVOKE_TOKEN};
use raftgrid_rpc::token::{Token, TokenKind};
use serde_json::{Value, json};

use super::caller::{Caller, DENIED, OK, UNAUTHENTICATED, UNAVAILABLE};
use super::secured::{Secured, admin_file, put};
use crate::harness::{Cluster, wait_for};

/// Whether the bytes contain the beginning of a token. A prefix alone also occurs in random bytes.
fn has_token(bytes: &[u8]) -> bool {
    bytes.windows(12).any(|text| match text {
        [b'r', b'g', kind, b'_', secret @ ..] => {
            b"ujnth".contains(kind) && secret.iter().all(u8::is_ascii_hexdigit)
        }
        _ => false,
    })
}

/// Skips files that the replica deletes during the search.
fn files_with_tokens(path: &Path) -> Vec<PathBuf> {
    match std::fs::read_dir(path) {
        Ok(entries) => {
            entries.flatten().flat_map(|entry| files_with_tokens(&entry.path())).collect()
        }
        Err(_) if has_token(&std::fs::read(path).unwrap_or_default()) => vec![path.to_owned()],
        Err(_) => Vec::new(),
    }
}

/// The files of a backup, one after another.
struct Backup(Vec<u8>);

impl BackupTarget for Backup {
    fn begin(&mut self, _: &BackupHead) -> std::io::Result<()> {
        Ok(())
    }

    fn write(&mut self, _: &str, data: &[u8], _: bool) -> std::io::Result<()> {
        self.0.extend_from_slice(data);
        Ok(())
    }
}

fn wait_for_record(secured: &Secured, file: &str, wanted: Value) {
    let fields = wanted.as_object().expect("it is an object");
    let fits = |record: &Value| fields.iter().all(|(key, value)| record[key.as_str()] == *value);
    wait_for(&format!("{wanted} in {file}"), || secured.audit(file).iter().any(fits).then_some(()));
}

#[test]
fn changes_and_refusals_are_recorded_and_only_the_admin_file_has_a_token() {
    let secured = Secured::start(Cluster::prepare(1, &["--log-level", "trace"]));
    let token = secured.submitter("a/anna");
    let anna = secured.caller(&token);
    let running = secured.run_task(&token);
    assert_eq!(anna.code(&ETCD_TXN, etcd::TxnRequest::new()), OK);
    assert_eq!(anna.with(&running.task_token).code(&KV_ADD, put("groups/a/task")), OK);
    let admin = anna.with(&secured.user("a/ada", AccessRole::ROLE_ADMIN));
    assert_ne!(
        admin.code(&REVOKE_TOKEN, message!(RevokeTokenRequest { token_id: token.expose() })),
        OK
    );
    assert_eq!(anna.code(&KV_ADD, put("groups/a/key")), OK);
    assert_eq!(anna.code(&KV_ADD, put("groups/b/key")), DENIED);
    assert_eq!(anna.with(&Token::generate(TokenKind::User)).whoami(), UNAUTHENTICATED);
    assert_eq!(anna.with(&Token::generate(TokenKind::Host)).whoami(), UNAVAILABLE);

    let change = json!({
        "principal": "a/anna", "role": "submitter", "token_id": token.id(), "address": "127.0.0.1",
        "method": KV_ADD.method.name, "objects": "key groups/a/key", "result": "OK",
    });
    wait_for_record(&secured, "changes.jsonl", change);
    wait_for_record(
        &secured,
        "changes.jsonl",
        json!({"role": "task", "node": "a", "task": running.task_id}),
    );
    let changes = secured.audit("changes.jsonl");
    assert!(
        changes.iter().all(|record| record["method"] != ETCD_TXN.method.name),
        "a read is no change"
    );
    for refusal in [
        json!({"principal": "a/anna", "objects": "key groups/b/key", "reason": "object"}),
        json!({"principal": "", "result": "UNAUTHENTICATED", "reason": "token"}),
        json!({"principal": "", "result": "UNAVAILABLE", "reason": "token"}),
    ] {
        wait_for_record(&secured, "refusals.jsonl", refusal);
    }

    let mut backup = Backup(Vec::new());
    secured.admin.backup(&mut backup, &mut |_, _| ()).expect("an admin makes backups");
    let printed =
        secured.cluster.command(0).arg("--print-config").output().expect("controld runs").stdout;
    for bytes in [backup.0, printed] {
        assert!(!bytes.is_empty() && !has_token(&bytes));
    }
    assert_eq!(files_with_tokens(secured.cluster.dir.path()), [admin_file(&secured.cluster, 0)]);
}

#[test]
fn an_insecure_replica_warns_and_counts_its_anonymous_calls() {
    let cluster = Cluster::start(1, &["--insecure"]);
    wait_for("the warning", || {
        std::fs::read_to_string(cluster.log(0)).ok()?.contains("--insecure: ").then_some(())
    });
    let before = cluster.metrics(0).value("raftgrid_calls_anonymous_total");
    let caller = Caller::connect(&cluster.replicas[0].client, None);
    assert_eq!([caller.whoami(), caller.with_header("wrong").whoami()], [OK, UNAUTHENTICATED]);
    let metrics = cluster.metrics(0);
    assert_eq!(metrics.value("raftgrid_insecure_state"), 1.0);
    assert!(metrics.value("raftgrid_calls_anonymous_total") > before);
    assert_eq!(metrics.value("raftgrid_auth_refused_total{reason=\"token\"}"), 1.0);
}
