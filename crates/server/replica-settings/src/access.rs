//! Who may call this replica, and its certificates.

use raftgrid_config::{SettingsError, origin};
use raftgrid_proto::v1::AccessRole;
use raftgrid_rpc::channel::is_loopback;
use raftgrid_rpc::tls::{TlsFiles, can_be_certified};

use crate::addresses::{Addresses, is_as_reachable};
use crate::jwt;
use crate::settings::Settings;
use crate::values::AnonymousRule;

/// The access file of the machine's admin, in the data directory.
pub const ADMIN_FILE: &str = "admin.json";

#[derive(Debug)]
pub struct AccessRules {
    /// Whether the client port has TLS.
    pub client_tls: bool,
    /// host:port of a second client port, without TLS.
    pub plain_addr: Option<String>,
    pub insecure: bool,
    /// The rule of a gRPC port without TLS.
    pub anonymous: AnonymousRule,
    /// For each principal; 0 means no limit.
    pub calls_per_second: u32,
    pub audit_all: bool,
    pub jwt: Option<raftgrid_jwt::Config>,
    /// The client ports without TLS.
    plain_ports: Vec<String>,
}

impl AccessRules {
    pub(crate) fn new(settings: &Settings, addresses: &Addresses) -> Result<Self, SettingsError> {
        let default = if settings.insecure {
            AnonymousRule::Role(AccessRole::ROLE_ADMIN)
        } else {
            AnonymousRule::SameUser
        };
        let anonymous = settings.anonymous.unwrap_or(default);
        let plain_addr = settings.plain_addr.as_ref().map(ToString::to_string);
        let client = (!addresses.client_tls).then(|| addresses.client.clone());
        let plain_ports: Vec<String> = client.into_iter().chain(plain_addr.clone()).collect();
        if anonymous == AnonymousRule::SameUser
            && !plain_ports.iter().all(|address| is_loopback(address))
        {
            return Err(origin!(settings.anonymous)
                .invalid("only a loopback port can tell the user of a connection"));
        }
        Ok(Self {
            client_tls: addresses.client_tls,
            plain_addr,
            insecure: settings.insecure,
            anonymous,
            calls_per_second: settings.access_calls_per_second,
            audit_all: settings.access_audit_all,
            jwt: jwt::provider(settings)?,
            plain_ports,
        })
    }

    /// Returns the rule of the client port.
    pub fn client_rule(&self) -> AnonymousRule {
        if self.client_tls { AnonymousRule::Nothing } else { self.anonymous }
    }

    /// Returns the rule of an HTTP port without TLS. It admits callers without a token only if they
    /// can also reach a client port that does.
    pub fn http_rule(&self, http_addr: &str) -> AnonymousRule {
        if self.plain_ports.iter().any(|address| is_as_reachable(address, http_addr)) {
            self.anonymous
        } else {
            AnonymousRule::Nothing
        }
    }
}

/// Returns the files of the certificate, which are not read yet. All three must be set, or none.
pub(crate) fn tls_files(settings: &Settings) -> Result<Option<TlsFiles>, SettingsError> {
    let origins = [
        origin!(settings.tls_cert),
        origin!(settings.tls_key),
        origin!(settings.tls_ca),
        origin!(settings.tls_client_ca),
    ];
    let Some(first) = origins.into_iter().find(|origin| !origin.text().is_empty()) else {
        return Ok(None);
    };
    let lacks = |key| {
        first.invalid(format!(
            "it needs `{key}`, too: certificate, key and authority must be set together"
        ))
    };
    let files = TlsFiles {
        certificate: settings.tls_cert.clone().ok_or_else(|| lacks("tls.cert"))?,
        key: settings.tls_key.clone().ok_or_else(|| lacks("tls.key"))?,
        authorities: settings.tls_ca.clone().ok_or_else(|| lacks("tls.ca"))?,
        client_authorities: settings.tls_client_ca.clone(),
    };
    if !can_be_certified(&settings.cluster_name) {
        let cause = "with certificates, use at most 63 letters, digits, `-` and `_`, since they \
                     contain the name";
        return Err(origin!(settings.cluster_name).invalid(cause));
    }
    Ok(Some(files))
}
