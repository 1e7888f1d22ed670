//! Who may call this replica, as configured.

use std::fs::DirBuilder;
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;
use std::sync::Arc;

use anyhow::{Context, Result};
use raftgrid_api::{AccessConfig, Anonymous};
use raftgrid_client::AccessFile;
use raftgrid_config::{Settings, SettingsError};
use raftgrid_http_api::WithoutToken;
use raftgrid_proto::v1::AccessRole;
use raftgrid_rpc::channel::is_loopback;
use raftgrid_rpc::local_user::SameUser;
use raftgrid_rpc::rule::user_role;
use raftgrid_rpc::tls::Tls;
use raftgrid_rpc::token::{Token, TokenKind};
use raftgrid_telemetry::{file_logger, Format, Registry, Rotation};
use slog::{warn, Level, Logger};

use crate::addresses::{is_as_reachable, local_address, Addresses};
use crate::jwt;

/// The access file of the machine's admin, in the data directory.
pub(crate) const ADMIN_FILE: &str = "admin.json";
const AUDIT_DIR: &str = "audit";
const CHANGES_ROTATION: Rotation = Rotation { bytes_max: 64 << 20, keep: 7 };
const REFUSALS_ROTATION: Rotation = Rotation { bytes_max: 16 << 20, keep: 3 };

/// What a call without a token may do on a port without TLS.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum AnonymousRule {
    Nothing,
    SameUser,
    Role(AccessRole),
}

#[derive(Debug)]
pub(crate) struct AccessPlan {
    /// Whether the client port has TLS.
    pub client_tls: bool,
    /// host:port of a second client port, without TLS.
    pub plain_addr: Option<String>,
    insecure: bool,
    anonymous: AnonymousRule,
    calls_per_second: u32,
    audit_all: bool,
    jwt: Option<raftgrid_jwt::Config>,
}

pub(crate) fn plan(settings: &Settings, addresses: &Addresses) -> Result<AccessPlan, SettingsError> {
    let insecure = settings.parse("insecure")?.unwrap_or(false);
    let anonymous = match settings.get("anonymous").unwrap_or_default() {
        "" if insecure => AnonymousRule::Role(AccessRole::ROLE_ADMIN),
        "" | "same-user" => AnonymousRule::SameUser,
        "none" => AnonymousRule::Nothing,
        role => AnonymousRule::Role(user_role(role).map_err(|_| {
            settings.bad("anonymous", "expected same-user, none, reader, submitter, operator or admin")
        })?),
    };
    let plain = [Some(&addresses.client).filter(|_| !addresses.client_tls), addresses.plain.as_ref()];
    if anonymous == AnonymousRule::SameUser && plain.into_iter().flatten().any(|address| !is_loopback(address)) {
        return Err(settings.bad("anonymous", "only a loopback port can tell the user of a connection"));
    }
    Ok(AccessPlan {
        client_tls: addresses.client_tls,
        plain_addr: addresses.plain.clone(),
        insecure,
        anonymous,
        calls_per_second: settings.parse("access.calls_per_second")?.unwrap_or(0),
        audit_all: settings.parse("access.audit_all")?.unwrap_or(false),
        jwt: jwt::plan(settings)?,
    })
}

impl AccessPlan {
    /// Returns the rule of a port without TLS that listens on `address`.
    pub(crate) fn plain_rule(&self, address: &str) -> Result<Anonymous> {
        Ok(match self.anonymous {
            AnonymousRule::Nothing => Anonymous::Refused,
            AnonymousRule::SameUser => Anonymous::SameUser(same_user(address)?),
            AnonymousRule::Role(role) => Anonymous::Role(role),
        })
    }

    pub(crate) fn client_rule(&self, address: &str) -> Result<Anonymous> {
        if self.client_tls {
            return Ok(Anonymous::Refused);
        }
        self.plain_rule(address)
    }

    /// Whether this process is admin on its own client port without a token.
    pub(crate) fn admits_itself(&self) -> bool {
        !self.client_tls
            && matches!(self.anonymous, AnonymousRule::SameUser | AnonymousRule::Role(AccessRole::ROLE_ADMIN))
    }

    /// Returns the rule of an HTTP port without TLS. It admits callers without a token only if they can
    /// also reach a client port that does.
    pub(crate) fn http_rule(&self, http_addr: &str, client_addr: &str) -> WithoutToken {
        let plain = [Some(client_addr).filter(|_| !self.client_tls), self.plain_addr.as_deref()];
        if !plain.into_iter().flatten().any(|address| is_as_reachable(address, http_addr)) {
            return WithoutToken::Refused;
        }
        match self.anonymous {
            AnonymousRule::Nothing => WithoutToken::Refused,
            AnonymousRule::SameUser => WithoutToken::SameUser,
            AnonymousRule::Role(role) => WithoutToken::Role(role),
        }
    }

    /// Returns the rule of a Raft port without TLS, or `None` if it is open to all. A caller on this
    /// port can do anything, so `--anonymous` doesn't open it.
    pub(crate) fn peer_rule(&self, address: &str) -> Result<Option<SameUser>> {
        (!self.insecure).then(|| same_user(address)).transpose()
    }

    /// Warns about `--insecure`, and shows it in the metrics.
    pub(crate) fn report(&self, metrics: &Registry, logger: &Logger) {
        let help = "1 if the replica runs with --insecure";
        metrics.gauge("raftgrid_insecure_state", help, &[]).set(f64::from(u8::from(self.insecure)));
        if self.insecure {
            warn!(
                logger,
                "--insecure: anybody who reaches a port without TLS can run code on all workers; \
                           see docs/how-to/secure-a-cluster.md"
            );
        }
    }

    /// Opens the audit log, writes `ADMIN_FILE` with a new token, and starts to load the keys for JWTs.
    pub(crate) fn open(
        &self,
        data_dir: &Path,
        client_addr: &str,
        tls: Option<&Arc<Tls>>,
        metrics: &Registry,
        logger: &Logger,
    ) -> Result<AccessConfig> {
        let token = Token::generate(TokenKind::Host);
        let admin = AccessFile {
            endpoints: vec![local_address(client_addr)],
            trust: tls.filter(|_| self.client_tls).map(|tls| tls.trust()),
            token: Some(token.clone()),
            token_file: None,
        };
        // A replica with a full disk must start, so that it can delete data.
        let path = data_dir.join(ADMIN_FILE);
        if let Err(error) = raftgrid_durable::replace_private(&path, admin.to_json().as_bytes()) {
            warn!(logger, "failed to write the admin's access file"; "file" => %path.display(), "cause" => %error);
        }
        let dir = data_dir.join(AUDIT_DIR);
        let failed = || format!("failed to open the audit log in {}", dir.display());
        DirBuilder::new().recursive(true).mode(0o700).create(&dir).with_context(failed)?;
        let log =
            |name, rotation| file_logger(Level::Info, Format::Json, &dir.join(name), rotation).with_context(failed);
        Ok(AccessConfig {
            host_token: Some(token),
            provider: self.jwt.as_ref().map(|config| jwt::start(config, metrics, logger)).transpose()?,
            calls_per_second: self.calls_per_second,
            changes: log("changes.jsonl", CHANGES_ROTATION)?,
            refusals: log("refusals.jsonl", REFUSALS_ROTATION)?,
            audit_all: self.audit_all,
        })
    }
}

fn same_user(address: &str) -> Result<SameUser> {
    SameUser::at(address).with_context(|| format!("failed to resolve {address}"))
}
