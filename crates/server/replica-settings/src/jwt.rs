//! The identity provider of this replica.

use raftgrid_config::{Origin, SettingsError, origin};
use raftgrid_jwt::limits::{RELOAD_INTERVAL, RELOAD_INTERVAL_MIN};
use raftgrid_jwt::{Config, KeySource, Mapping};

use crate::settings::Settings;

/// Reads the files that the settings name. Returns `None` if there is no provider.
pub(crate) fn provider(settings: &Settings) -> Result<Option<Config>, SettingsError> {
    if !settings.is_section_given("jwt") {
        return Ok(None);
    }
    Ok(Some(Config {
        issuer: required(origin!(settings.jwt_issuer))?,
        audience: required(origin!(settings.jwt_audience))?,
        keys: key_source(settings)?,
        mapping: mapping(settings)?,
        reload_interval: RELOAD_INTERVAL,
        reload_interval_min: RELOAD_INTERVAL_MIN,
    }))
}

fn key_source(settings: &Settings) -> Result<KeySource, SettingsError> {
    let keys = origin!(settings.jwt_keys);
    let source = KeySource::new(&required(keys)?).map_err(|why| keys.invalid(why))?;
    match &settings.jwt_ca {
        Some(file) => {
            source.with_authorities(file).map_err(|why| origin!(settings.jwt_ca).invalid(why))
        }
        None => Ok(source),
    }
}

fn mapping(settings: &Settings) -> Result<Mapping, SettingsError> {
    if settings.jwt_roles.is_empty() && settings.jwt_default_role.is_none() {
        return Err(origin!(settings.jwt_roles)
            .invalid("no JWT would get a role; set it, or `jwt.default_role`"));
    }
    Ok(Mapping {
        name_claim: required(origin!(settings.jwt_name_claim))?,
        roles_claim: required(origin!(settings.jwt_roles_claim))?,
        groups_claim: required(origin!(settings.jwt_groups_claim))?,
        roles: settings.jwt_roles.clone(),
        default_role: settings.jwt_default_role,
        groups: settings.jwt_groups.clone(),
    })
}

fn required(setting: &Origin) -> Result<String, SettingsError> {
    match setting.text() {
        "" => Err(setting.invalid("the other `jwt` settings need it")),
        text => Ok(text.to_owned()),
    }
}
