//! Where this replica copies artifacts.

use raftgrid_config::{SettingsError, origin};
use raftgrid_mirror::{Address, ENDPOINT_VARIABLES, S3Settings, check_endpoint};

use crate::settings::Settings;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MirrorTarget {
    /// The URL as configured.
    pub url: String,
    pub address: Address,
    pub reach: S3Settings,
    /// 0 means no limit.
    pub bytes_per_second: u64,
    pub without_kinds: Vec<String>,
}

impl MirrorTarget {
    /// Returns `None` if there is no mirror. `variable` returns the value of an environment
    /// variable.
    pub(crate) fn new(
        settings: &Settings,
        variable: &dyn Fn(&str) -> Option<String>,
    ) -> Result<Option<Self>, SettingsError> {
        let Some(address) = settings.mirror_url.clone() else {
            let alone = [origin!(settings.mirror_endpoint), origin!(settings.mirror_region)];
            let alone = alone.into_iter().find(|origin| !origin.text().is_empty());
            return alone
                .map_or(Ok(None), |origin| Err(origin.invalid("it needs `mirror.url`, too")));
        };
        Ok(Some(Self {
            url: origin!(settings.mirror_url).text().to_owned(),
            reach: match address {
                Address::S3 { .. } => reach(settings, variable)?,
                Address::Directory(_) => S3Settings::default(),
            },
            address,
            bytes_per_second: settings.mirror_bytes_per_second.0,
            without_kinds: settings.mirror_without_kinds.clone(),
        }))
    }
}

/// Uses the endpoint from the settings, or else from the environment. Without one, AWS's endpoint
/// for the region is used.
fn reach(
    settings: &Settings,
    variable: &dyn Fn(&str) -> Option<String>,
) -> Result<S3Settings, SettingsError> {
    let from_environment =
        || ENDPOINT_VARIABLES.iter().find_map(|name| variable(name).filter(|it| !it.is_empty()));
    let endpoint = settings.mirror_endpoint.clone().or_else(from_environment);
    if let Some(url) = &endpoint {
        check_endpoint(url, settings.insecure).map_err(|cause| {
            origin!(settings.mirror_endpoint).invalid(format!("{url}: {cause}"))
        })?;
    }
    let plain = endpoint.as_ref().is_some_and(|url| url.starts_with("http://"));
    Ok(S3Settings { endpoint, region: settings.mirror_region.clone(), plain, credential: None })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::settings::example;

    fn target(
        given: &[(&str, &str)],
        variables: &[(&str, &str)],
    ) -> Result<Option<MirrorTarget>, String> {
        let variable = |name: &str| {
            variables.iter().find(|(known, _)| *known == name).map(|(_, value)| (*value).to_owned())
        };
        example(given)
            .and_then(|settings| MirrorTarget::new(&settings, &variable))
            .map_err(|error| error.to_string())
    }

    const URL: (&str, &str) = ("mirror.url", "s3://models/raftgrid");

    #[test]
    fn the_mirror_is_off_by_default_and_skips_gradients_by_default() {
        assert_eq!(target(&[], &[("AWS_ENDPOINT_URL", "nonsense")]).unwrap(), None);
        let found = target(&[("mirror.url", "file:///srv/mirror")], &[]).unwrap().unwrap();
        assert_eq!(
            (found.bytes_per_second, found.without_kinds),
            (32 << 20, ["gradient", "shard-state", "update", "value"].map(str::to_owned).to_vec())
        );
        let kinds = |list: &str| {
            target(&[URL, ("mirror.without_kinds", list)], &[]).unwrap().unwrap().without_kinds
        };
        assert_eq!((kinds(""), kinds("gradient, state").len()), (vec![], 2));
    }

    #[test]
    fn the_endpoint_of_the_settings_takes_precedence_and_plain_http_needs_insecure() {
        let reach = |flags: &[(&'static str, &str)], variables: &[(&str, &str)]| {
            target(&[&[URL], flags].concat(), variables).map(|target| target.unwrap().reach)
        };
        assert_eq!(reach(&[], &[]).unwrap(), S3Settings::default());
        let here = ("mirror.endpoint", "http://127.0.0.1:9000");
        let there = ("AWS_ENDPOINT_URL", "http://store.example.com");
        let found = reach(&[here], &[there]).unwrap();
        assert_eq!((found.endpoint.as_deref(), found.plain), (Some("http://127.0.0.1:9000"), true));
        let error = reach(&[], &[there]).unwrap_err();
        assert!(
            error.contains("http://store.example.com") && error.contains("--insecure"),
            "{error}"
        );
        assert!(reach(&[("insecure", "true")], &[there]).unwrap().plain);
        assert!(!reach(&[], &[("AWS_ENDPOINT_URL", "https://store.example.com")]).unwrap().plain);
    }

    #[test]
    fn each_wrong_setting_of_the_mirror_is_named() {
        for (flags, expected) in [
            (vec![("mirror.url", "/srv/mirror")], "`mirror.url` = `/srv/mirror`"),
            (vec![URL, ("mirror.endpoint", "store:9000")], "an endpoint is http://HOST"),
            (vec![("mirror.endpoint", "http://127.0.0.1:1")], "it needs `mirror.url`, too"),
        ] {
            let error = target(&flags, &[]).unwrap_err();
            assert!(error.contains(expected), "{flags:?}: {error}");
        }
    }
}
