//! Connects an identity provider to this replica.

use std::path::Path;
use std::sync::Arc;

use anyhow::{Context, Result};
use raftgrid_api::IdentityProvider;
use raftgrid_config::{Settings, SettingsError};
use raftgrid_jwt::limits::{RELOAD_INTERVAL, RELOAD_INTERVAL_MIN};
use raftgrid_jwt::{Config, KeySource, Mapping, Verifier};
use raftgrid_proto::groups::check_group;
use raftgrid_proto::v1::CallerIdentity;
use raftgrid_rpc::rule::user_role;
use raftgrid_telemetry::Registry;
use slog::Logger;

use crate::options::KEYS;

/// Reads the settings, and the files that they name. Returns `None` if there is no provider.
pub(crate) fn plan(settings: &Settings) -> Result<Option<Config>, SettingsError> {
    let mut keys = KEYS.iter().map(|key| key.name).filter(|key| key.starts_with("jwt."));
    if !keys.any(|key| settings.given(key) && text(settings, key).is_some()) {
        return Ok(None);
    }
    Ok(Some(Config {
        issuer: required(settings, "jwt.issuer")?,
        audience: required(settings, "jwt.audience")?,
        keys: key_source(settings)?,
        mapping: mapping(settings)?,
        reload_interval: RELOAD_INTERVAL,
        reload_interval_min: RELOAD_INTERVAL_MIN,
    }))
}

fn key_source(settings: &Settings) -> Result<KeySource, SettingsError> {
    let source = KeySource::new(&required(settings, "jwt.keys")?).map_err(|why| settings.bad("jwt.keys", why))?;
    match text(settings, "jwt.ca") {
        Some(file) => source.with_authorities(Path::new(file)).map_err(|why| settings.bad("jwt.ca", why)),
        None => Ok(source),
    }
}

fn mapping(settings: &Settings) -> Result<Mapping, SettingsError> {
    let roles = pairs(settings, "jwt.roles", user_role)?;
    let default_role = text(settings, "jwt.default_role").map(user_role).transpose();
    let default_role = default_role.map_err(|why| settings.bad("jwt.default_role", why))?;
    if roles.is_empty() && default_role.is_none() {
        return Err(settings.bad("jwt.roles", "no JWT would get a role; set it, or `jwt.default_role`"));
    }
    Ok(Mapping {
        name_claim: required(settings, "jwt.name_claim")?,
        roles_claim: required(settings, "jwt.roles_claim")?,
        groups_claim: required(settings, "jwt.groups_claim")?,
        roles,
        default_role,
        groups: pairs(settings, "jwt.groups", |group| check_group(group).map(|()| group.to_owned()))?,
    })
}

/// Returns the items of a list of VALUE=NAME. Unlike in `Settings::pairs`, the left side may contain `=`.
fn pairs<T, E: std::fmt::Display>(
    settings: &Settings,
    key: &str,
    parse: impl Fn(&str) -> Result<T, E>,
) -> Result<Vec<(String, T)>, SettingsError> {
    let mut pairs = Vec::new();
    for item in settings.list(key) {
        let Some((value, name)) = item.rsplit_once('=').filter(|(value, _)| !value.is_empty()) else {
            return Err(settings.bad(key, format!("`{item}` is not VALUE=NAME")));
        };
        pairs.push((value.trim().to_owned(), parse(name.trim()).map_err(|why| settings.bad(key, why))?));
    }
    Ok(pairs)
}

fn text<'a>(settings: &'a Settings, key: &str) -> Option<&'a str> {
    settings.get(key).filter(|value| !value.is_empty())
}

fn required(settings: &Settings, key: &str) -> Result<String, SettingsError> {
    text(settings, key).map(str::to_owned).ok_or_else(|| settings.bad(key, "the other `jwt` settings need it"))
}

/// Doesn't wait for the provider.
pub(crate) fn start(config: &Config, metrics: &Registry, logger: &Logger) -> Result<Arc<dyn IdentityProvider>> {
    let verifier = Verifier::start(config.clone(), metrics, logger).context("failed to start a thread")?;
    Ok(Arc::new(Provider(verifier)))
}

struct Provider(Verifier);

impl IdentityProvider for Provider {
    fn has_keys(&self) -> bool {
        self.0.has_keys()
    }

    fn verify(&self, jwt: &str) -> Result<CallerIdentity, raftgrid_base::BoxError> {
        Ok(self.0.verify(jwt)?)
    }
}
