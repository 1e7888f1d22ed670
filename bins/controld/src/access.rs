//! Builds the access control of this replica's ports.

use std::fs::DirBuilder;
use std::os::unix::fs::DirBuilderExt;
use std::sync::Arc;

use anyhow::{Context, Result};
use raftgrid_api::{AccessConfig, Anonymous};
use raftgrid_client::AccessFile;
use raftgrid_replica_settings::{ADMIN_FILE, AnonymousRule, StartupConfig, local_address};
use raftgrid_rpc::local_user::SameUser;
use raftgrid_rpc::secrets_key::SecretsKey;
use raftgrid_rpc::tls::Tls;
use raftgrid_rpc::token::{Token, TokenKind};
use raftgrid_telemetry::{Format, Rotation, file_logger};
use slog::{Level, Logger, warn};

use crate::jwt;

const AUDIT_DIR: &str = "audit";
const CHANGES_ROTATION: Rotation = Rotation { bytes_max: 64 << 20, keep: 7 };
const REFUSALS_ROTATION: Rotation = Rotation { bytes_max: 16 << 20, keep: 3 };

/// Returns `None` if the replica has no key for secrets.
pub(crate) fn secrets_key(config: &StartupConfig) -> Result<Option<SecretsKey>> {
    let Some(path) = &config.secrets_key_file else { return Ok(None) };
    SecretsKey::read(path)
        .map(Some)
        .with_context(|| format!("failed to use --secrets-key-file {}", path.display()))
}

/// Applies a rule to the gRPC port that listens on `address`.
pub(crate) fn anonymous(rule: AnonymousRule, address: &str) -> Result<Anonymous> {
    Ok(match rule {
        AnonymousRule::Nothing => Anonymous::Refused,
        AnonymousRule::SameUser => Anonymous::SameUser(same_user(address)?),
        AnonymousRule::Role(role) => Anonymous::Role(role),
    })
}

/// Returns the only user of the Raft port, or `None` if it has certificates or is open to all. A
/// caller on this port can do anything, so `--anonymous` doesn't open it.
pub(crate) fn peer_rule(config: &StartupConfig) -> Result<Option<SameUser>> {
    (config.tls.is_none() && !config.access.insecure)
        .then(|| same_user(&config.raft_addr))
        .transpose()
}

/// Warns about `--insecure`. The metrics show it, and whether there is a key for secrets.
pub(crate) fn report(config: &StartupConfig, logger: &Logger) {
    let help = "1 if the replica has a key for secrets";
    let has_key = config.driver.metrics.gauge("raftgrid_secrets_key_state", help, &[]);
    has_key.set(f64::from(u8::from(config.secrets_key_file.is_some())));
    let help = "1 if the replica runs with --insecure";
    config
        .driver
        .metrics
        .gauge("raftgrid_insecure_state", help, &[])
        .set(f64::from(u8::from(config.access.insecure)));
    if config.access.insecure {
        warn!(
            logger,
            "--insecure: anybody who reaches a port without TLS can run code on all workers; \
             see docs/how-to/secure-a-cluster.md"
        );
    }
}

/// Opens the audit log, writes `ADMIN_FILE` with a new token, and starts to load the keys for JWTs.
pub(crate) fn open(
    config: &StartupConfig,
    tls: Option<&Arc<Tls>>,
    logger: &Logger,
) -> Result<AccessConfig> {
    let rules = &config.access;
    let metrics = &config.driver.metrics;
    let token = Token::generate(TokenKind::Host);
    let admin = AccessFile {
        endpoints: vec![local_address(&config.client_addr)],
        trust: tls.filter(|_| rules.client_tls).map(|tls| tls.trust()),
        token: Some(token.clone()),
        token_file: None,
    };
    // A replica with a full disk must start, so that it can delete data.
    let path = config.data_dir.join(ADMIN_FILE);
    if let Err(error) = raftgrid_os::durable::replace_private(&path, admin.to_json().as_bytes()) {
        warn!(
            logger,
            "failed to write the admin's access file";
            "file" => %path.display(),
            "cause" => %error
        );
    }
    let dir = config.data_dir.join(AUDIT_DIR);
    let failed = || format!("failed to open the audit log in {}", dir.display());
    DirBuilder::new().recursive(true).mode(0o700).create(&dir).with_context(failed)?;
    let log = |name, rotation| {
        file_logger(Level::Info, Format::Json, &dir.join(name), rotation).with_context(failed)
    };
    Ok(AccessConfig {
        host_token: Some(token),
        provider: rules
            .jwt
            .as_ref()
            .map(|provider| jwt::start(provider, metrics, logger))
            .transpose()?,
        calls_per_second: rules.calls_per_second,
        changes: log("changes.jsonl", CHANGES_ROTATION)?,
        refusals: log("refusals.jsonl", REFUSALS_ROTATION)?,
        audit_all: rules.audit_all,
    })
}

fn same_user(address: &str) -> Result<SameUser> {
    SameUser::at(address).with_context(|| format!("failed to resolve {address}"))
}
