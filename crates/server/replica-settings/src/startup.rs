//! The configuration with which a replica starts.

use std::path::PathBuf;
use std::time::Duration;

use raftgrid_config::values::Bytes;
use raftgrid_config::{Origin, SettingsError, origin};
use raftgrid_mirror::limits::BYTES_PER_SECOND_MIN;
use raftgrid_replica::ArtifactSettings;
use raftgrid_rpc::tls::TlsFiles;
use raftgrid_state_machine::CLUSTER_VERSION;
use raftgrid_transport::limits::SNAPSHOT_BYTES_PER_SECOND_MIN;

use crate::access::{AccessRules, tls_files};
use crate::addresses::{Addresses, HttpPort};
use crate::members::Membership;
use crate::mirror::MirrorTarget;
use crate::settings::Settings;
use crate::timing;
use crate::values::with_raft_port;

/// The configuration of each part of a replica. Its values agree with each other.
#[derive(Debug)]
pub struct StartupConfig {
    pub cluster_name: String,
    pub membership: Membership,
    pub data_dir: PathBuf,
    /// Address on which to listen for clients.
    pub client_addr: String,
    /// Address on which to listen for replicas.
    pub raft_addr: String,
    /// `None`: the port is off.
    pub http: Option<HttpPort>,
    /// `None`: no port has TLS.
    pub tls: Option<TlsFiles>,
    pub access: AccessRules,
    /// `None`: the replica serves no secrets.
    pub secrets_key_file: Option<PathBuf>,
    /// `None`: gossip is off.
    pub gossip: Option<raftgrid_gossip::Config>,
    /// How long a bootstrap member waits for the others before it creates the cluster without them.
    pub bootstrap_wait: Duration,
    /// Most concurrent streams per client connection.
    pub streams_max: i32,
    /// How often an idle watch of the etcd API reports its progress, if it asks for that.
    pub progress_interval: Duration,
    /// Rate limit of each outgoing snapshot; 0 means no limit.
    pub snapshot_bytes_per_second: u64,
    /// Newest cluster version that this replica reports as supported. A lower one keeps the whole
    /// cluster at that version, so that the older program can still be started again.
    pub cluster_version: u64,
    pub artifacts: ArtifactSettings,
    /// With fewer free bytes on its disk, this replica accepts no new data.
    pub low_water_bytes: u64,
    /// Size of the cache for blocks of the log and the state.
    pub cache_bytes: u64,
    pub mirror: Option<MirrorTarget>,
    pub driver: raftgrid_raft_driver::Config,
    /// Configuration of the leader's control loops.
    pub control: raftgrid_controllers::Config,
}

impl StartupConfig {
    /// Also reads the variables for S3, and the files of the identity provider. An error names the
    /// wrong setting.
    pub fn new(settings: &Settings) -> Result<Self, SettingsError> {
        check_ranges(settings)?;
        let addresses = Addresses::new(settings)?;
        let membership = Membership::new(settings, &addresses)?;
        let driver = timing::driver(settings, membership.node)?;
        Ok(Self {
            cluster_name: settings.cluster_name.clone(),
            data_dir: settings.data_dir.clone(),
            access: AccessRules::new(settings, &addresses)?,
            tls: tls_files(settings)?,
            http: HttpPort::new(settings, addresses.client_tls, &membership.advertised_client)?,
            gossip: gossip(settings, &addresses.raft),
            bootstrap_wait: timing::bootstrap_wait(
                settings,
                membership.peers_to_ask.len(),
                driver.election_timeout_ms,
            ),
            streams_max: settings.grpc_max_concurrent_streams,
            secrets_key_file: settings.secrets_key_file.clone(),
            progress_interval: settings.kv_progress_interval.into(),
            snapshot_bytes_per_second: settings.raft_snapshot_bytes_per_second.0,
            cluster_version: settings.raft_cluster_version_max.unwrap_or(CLUSTER_VERSION),
            artifacts: ArtifactSettings {
                bytes_max: settings.artifacts_bytes_max.0,
                principal_bytes_max: settings.artifacts_principal_bytes_max.0,
                coded: settings.artifacts_coded,
            },
            low_water_bytes: settings.disk_low_water_bytes.0,
            cache_bytes: settings.disk_cache_bytes.0,
            mirror: MirrorTarget::new(settings, &|name| std::env::var(name).ok())?,
            control: timing::control(settings, driver.timeout_seed),
            driver,
            membership,
            client_addr: addresses.client,
            raft_addr: addresses.raft,
        })
    }
}

fn check_ranges(settings: &Settings) -> Result<(), SettingsError> {
    if settings.kv_progress_interval.0 < 1_000 {
        return Err(origin!(settings.kv_progress_interval).invalid("must be at least 1s"));
    }
    if settings.grpc_max_concurrent_streams < 1 {
        return Err(origin!(settings.grpc_max_concurrent_streams).invalid("must be at least 1"));
    }
    if settings
        .raft_cluster_version_max
        .is_some_and(|version| !(1..=CLUSTER_VERSION).contains(&version))
    {
        let cause = format!("this program supports versions 1 to {CLUSTER_VERSION}");
        return Err(origin!(settings.raft_cluster_version_max).invalid(cause));
    }
    let snapshots = origin!(settings.raft_snapshot_bytes_per_second);
    let mirror = origin!(settings.mirror_bytes_per_second);
    check_rate(settings.raft_snapshot_bytes_per_second, SNAPSHOT_BYTES_PER_SECOND_MIN, snapshots)?;
    check_rate(settings.mirror_bytes_per_second, BYTES_PER_SECOND_MIN, mirror)
}

fn check_rate(Bytes(rate): Bytes, slowest: u64, origin: &Origin) -> Result<(), SettingsError> {
    if (1..slowest).contains(&rate) {
        return Err(origin.invalid(format!("the slowest rate is {slowest}, and 0 means no limit")));
    }
    Ok(())
}

fn gossip(settings: &Settings, raft_addr: &str) -> Option<raftgrid_gossip::Config> {
    let gossip = &settings.gossip;
    gossip.is_on().then(|| raftgrid_gossip::Config {
        listen: Some(with_raft_port(gossip.gossip_addr.as_deref().unwrap_or(raft_addr))),
        seeds: gossip.gossip_seeds.iter().map(|seed| with_raft_port(seed)).collect(),
        key_file: gossip.gossip_key_file.clone(),
        cluster_name: settings.cluster_name.clone(),
    })
}

#[cfg(test)]
mod tests;
