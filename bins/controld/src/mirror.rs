//! Connects the mirror to this replica: its settings, and access to the replica's artifacts.

use std::sync::Arc;

use anyhow::Result;
use raftgrid_base::BoxError;
use raftgrid_config::{Settings, SettingsError};
use raftgrid_mirror::limits::{BYTES_PER_SECOND, BYTES_PER_SECOND_MIN};
use raftgrid_mirror::{check_endpoint, Address, Artifact, ArtifactStatus, Body, Config, Mirror, S3Settings, Source};
use raftgrid_proto::v1::{ArtifactRow, ArtifactState};
use raftgrid_raft_driver::Role;
use raftgrid_replica::ports::{DataPlane, Download};
use raftgrid_replica::Replica;
use raftgrid_state_machine::rows::RowsError;
use raftgrid_state_machine::views;
use raftgrid_telemetry::Registry;
use slog::{info, Logger};

/// Environment variables for the URL of an S3 store, in order of precedence.
const ENDPOINT_VARIABLES: &[&str] = &["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL", "AWS_ENDPOINT"];

/// The settings of the mirror.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct MirrorPlan {
    /// The URL as configured.
    url: String,
    address: Address,
    reach: S3Settings,
    bytes_per_second: u64,
    without_kinds: Vec<String>,
}

/// Reads the settings. `variable` returns the value of an environment variable.
pub(crate) fn plan(
    settings: &Settings,
    variable: &dyn Fn(&str) -> Option<String>,
) -> Result<Option<MirrorPlan>, SettingsError> {
    let given = |key: &str| settings.get(key).filter(|value| !value.is_empty()).map(str::to_owned);
    let (endpoint, region) = (given("mirror.endpoint"), given("mirror.region"));
    let Some(url) = given("mirror.url") else {
        let alone = [("mirror.endpoint", endpoint), ("mirror.region", region)];
        return match alone.iter().find(|(_, value)| value.is_some()) {
            Some((key, _)) => Err(settings.bad(key, "it needs `mirror.url`, too")),
            None => Ok(None),
        };
    };
    let address: Address = url.parse().map_err(|cause| settings.bad("mirror.url", cause))?;
    let reach = match &address {
        Address::S3 { .. } => {
            let insecure = settings.parse("insecure")?.unwrap_or(false);
            reach(settings, endpoint, region, insecure, variable)?
        }
        Address::Directory(_) => S3Settings::default(),
    };
    let bytes_per_second = settings.bytes("mirror.bytes_per_second")?.unwrap_or(BYTES_PER_SECOND);
    if (1..BYTES_PER_SECOND_MIN).contains(&bytes_per_second) {
        let cause = format!("the slowest rate is {BYTES_PER_SECOND_MIN}, and 0 means no limit");
        return Err(settings.bad("mirror.bytes_per_second", cause));
    }
    let kinds = settings.get("mirror.without_kinds").unwrap_or_default().split(',').map(str::trim);
    let without_kinds = kinds.filter(|kind| !kind.is_empty()).map(str::to_owned).collect();
    Ok(Some(MirrorPlan { url, address, reach, bytes_per_second, without_kinds }))
}

/// Uses the endpoint from the settings, or else from the environment. Without one, AWS's endpoint
/// for the region is used.
fn reach(
    settings: &Settings,
    endpoint: Option<String>,
    region: Option<String>,
    insecure: bool,
    variable: &dyn Fn(&str) -> Option<String>,
) -> Result<S3Settings, SettingsError> {
    let from_environment = || ENDPOINT_VARIABLES.iter().find_map(|name| variable(name).filter(|it| !it.is_empty()));
    let endpoint = endpoint.or_else(from_environment);
    if let Some(url) = &endpoint {
        check_endpoint(url, insecure).map_err(|cause| settings.bad("mirror.endpoint", format!("{url}: {cause}")))?;
    }
    let plain = endpoint.as_ref().is_some_and(|url| url.starts_with("http://"));
    Ok(S3Settings { endpoint, region, plain })
}

pub(crate) fn start(
    plan: &MirrorPlan,
    cluster_id: &str,
    replica: &Arc<Replica>,
    registry: &Registry,
    logger: &Logger,
) -> Result<Mirror> {
    let config = Config {
        address: plan.address.clone(),
        reach: plan.reach.clone(),
        cluster_id: cluster_id.to_owned(),
        node: replica.node(),
        bytes_per_second: plan.bytes_per_second,
        without_kinds: plan.without_kinds.clone(),
    };
    let source = ReplicaArtifacts { replica: replica.clone() };
    let mirror = Mirror::start(config, Box::new(source), registry, logger)?;
    info!(logger, "mirroring artifacts while this replica leads"; "to" => &plan.url);
    Ok(mirror)
}

/// The artifacts in this replica's applied state.
struct ReplicaArtifacts {
    replica: Arc<Replica>,
}

impl Source for ReplicaArtifacts {
    fn leads(&self) -> bool {
        self.replica.handle().status().role == Role::Leader
    }

    fn rows(&self, from: u64, most: usize) -> Result<Vec<(u64, ArtifactStatus)>, BoxError> {
        let view = self.replica.view();
        let mut found = Vec::new();
        views::artifact_rows_from(view.rows.as_ref(), from, |row| {
            found.push((row.artifact_id, artifact_state(&row, None)));
            found.len() < most
        })?;
        Ok(found)
    }

    fn row(&self, artifact_id: u64) -> Result<ArtifactStatus, BoxError> {
        let view = self.replica.view();
        let rows = view.rows.as_ref();
        let read_row = || -> Result<ArtifactStatus, RowsError> {
            let Some(row) = views::artifact_row(rows, artifact_id)? else { return Ok(ArtifactStatus::Gone) };
            Ok(artifact_state(&row, views::model_version_of(rows, &row)?))
        };
        Ok(read_row()?)
    }

    fn open(&self, artifact_id: u64) -> Result<Box<dyn Body>, BoxError> {
        let opened = self.replica.open_artifact(&artifact_id.to_string())?;
        Ok(Box::new(Verified(opened)))
    }
}

/// Converts a row. A committed row always has a valid SHA-256, because apply refuses others.
fn artifact_state(row: &ArtifactRow, model_version: Option<u64>) -> ArtifactStatus {
    let digest: Option<[u8; 32]> = row.digest.as_slice().try_into().ok();
    match (row.state, digest) {
        (ArtifactState::ARTIFACT_BEGUN, _) => ArtifactStatus::Begun,
        (ArtifactState::ARTIFACT_COMMITTED, Some(digest)) => ArtifactStatus::Committed(Artifact {
            artifact_id: row.artifact_id,
            name: row.name.clone(),
            kind: row.kind.clone(),
            job_id: row.job_id.clone(),
            model_version,
            total_bytes: row.total_bytes,
            digest,
        }),
        (ArtifactState::ARTIFACT_COMMITTED, None) | (ArtifactState::ARTIFACT_DELETING, _) => ArtifactStatus::Gone,
    }
}

/// Reads an artifact from the replica's own disk or other replicas. The replica verifies each
/// block.
struct Verified(Box<dyn Download>);

impl Body for Verified {
    fn read_at(&mut self, offset: u64, buffer: &mut [u8]) -> Result<usize, BoxError> {
        Ok(self.0.read_at(offset, buffer)?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::options::KEYS;

    fn planned(flags: &[(&'static str, &str)], variables: &[(&str, &str)]) -> Result<Option<MirrorPlan>, String> {
        let flags: Vec<_> = flags.iter().map(|(key, value)| (*key, Some((*value).to_owned()))).collect();
        let settings = Settings::load(KEYS, None, "NONE_", std::iter::empty(), &flags).map_err(|it| it.to_string())?;
        let variable =
            |name: &str| variables.iter().find(|(known, _)| *known == name).map(|(_, value)| (*value).to_owned());
        plan(&settings, &variable).map_err(|error| error.to_string())
    }

    const URL: (&str, &str) = ("mirror.url", "s3://models/raftgrid");

    #[test]
    fn the_mirror_is_off_by_default_and_skips_gradients_by_default() {
        assert_eq!(planned(&[], &[("AWS_ENDPOINT_URL", "nonsense")]).unwrap(), None);
        let plan = planned(&[("mirror.url", "file:///srv/mirror")], &[]).unwrap().unwrap();
        assert_eq!(
            (plan.bytes_per_second, plan.without_kinds),
            (BYTES_PER_SECOND, ["gradient", "shard-state", "value"].map(str::to_owned).to_vec())
        );
        let kinds = |list: &str| planned(&[URL, ("mirror.without_kinds", list)], &[]).unwrap().unwrap().without_kinds;
        assert_eq!((kinds(""), kinds("gradient, state").len()), (vec![], 2));
    }

    #[test]
    fn the_endpoint_of_the_settings_takes_precedence_and_plain_http_needs_insecure() {
        let reach = |flags: &[(&'static str, &str)], variables: &[(&str, &str)]| {
            planned(&[&[URL], flags].concat(), variables).map(|plan| plan.unwrap().reach)
        };
        assert_eq!(reach(&[], &[]).unwrap(), S3Settings::default());
        let here = ("mirror.endpoint", "http://127.0.0.1:9000");
        let there = ("AWS_ENDPOINT_URL", "http://store.example.com");
        let found = reach(&[here], &[there]).unwrap();
        assert_eq!((found.endpoint.as_deref(), found.plain), (Some("http://127.0.0.1:9000"), true));
        let error = reach(&[], &[there]).unwrap_err();
        assert!(error.contains("http://store.example.com") && error.contains("--insecure"), "{error}");
        assert!(reach(&[("insecure", "true")], &[there]).unwrap().plain);
        assert!(!reach(&[], &[("AWS_ENDPOINT_URL", "https://store.example.com")]).unwrap().plain);
    }

    #[test]
    fn each_wrong_setting_of_the_mirror_is_named() {
        for (flags, expected) in [
            (vec![("mirror.url", "/srv/mirror")], "`mirror.url` = `/srv/mirror`"),
            (vec![URL, ("mirror.endpoint", "store:9000")], "an endpoint is http://HOST"),
            (vec![URL, ("mirror.bytes_per_second", "10")], "the slowest rate is"),
            (vec![("mirror.endpoint", "http://127.0.0.1:1")], "it needs `mirror.url`, too"),
        ] {
            let error = planned(&flags, &[]).unwrap_err();
            assert!(error.contains(expected), "{flags:?}: {error}");
        }
    }
}
