//! The timing of Raft and of the leader's control loops.

use std::time::Duration;

use raftgrid_config::values::{Millis, Preset};
use raftgrid_config::{SettingsError, origin};
use raftgrid_controllers::Config as ControlConfig;
use raftgrid_raft_driver::{Config as DriverConfig, NodeId};

use crate::members::bootstraps_alone;
use crate::settings::Settings;

/// Longest time that sending one snapshot may take.
pub const SNAPSHOT_TIMEOUT_MS: u64 = 3_600_000;
/// Additional time after which Raft assumes that a snapshot failed if no outcome was reported.
const SNAPSHOT_REPORT_SLACK_MS: u64 = 60_000;
/// Time in which another replica connects again to a port that was closed.
const RECONNECT_MS: u64 = 2_000;

pub(crate) fn driver(settings: &Settings, node: NodeId) -> Result<DriverConfig, SettingsError> {
    let mut driver = DriverConfig::new(node);
    match settings.preset {
        Preset::Local => {
            driver.tick_ms = 10;
            driver.election_timeout_ms = 200;
        }
        Preset::Lan => {}
        Preset::Wan => {
            driver.tick_ms = 100;
            driver.election_timeout_ms = 5_000;
        }
    }
    // Existing files use either name. If both are set, the larger value counts.
    if let Some(Millis(timeout)) =
        settings.raft_heartbeat_timeout.max(settings.raft_election_timeout)
    {
        if timeout < 50 {
            let cause = "must be at least 50ms; with less, elections never end";
            return Err(origin!(settings.raft_election_timeout).invalid(cause));
        }
        driver.election_timeout_ms = timeout;
        driver.tick_ms = (timeout / 20).clamp(5, 100);
    }
    driver.commit_timeout_ms = settings.raft_commit_timeout.0;
    driver.lease_ms = lease_ms(settings, &driver)?;
    driver.snapshot_interval_ms = settings.raft_snapshot_interval.0;
    driver.snapshot_threshold_entries = settings.raft_snapshot_threshold;
    driver.log_tail_entries = settings.raft_log_tail_entries;
    // Raft must not assume that a snapshot failed while it is still being sent.
    driver.snapshot_report_ms = SNAPSHOT_TIMEOUT_MS + SNAPSHOT_REPORT_SLACK_MS;
    // Each replica needs its own seed, so that they do not all campaign at the same time.
    driver.timeout_seed = node.wrapping_mul(0x9e37_79b9_7f4a_7c15);
    Ok(driver)
}

/// Returns the length of the leader's lease, or 0 if lease reads are off. A configured length that
/// is not safe is an error. The default is reduced to what the election timeout allows.
fn lease_ms(settings: &Settings, driver: &DriverConfig) -> Result<u64, SettingsError> {
    if !settings.raft_lease_reads {
        return Ok(0);
    }
    let wanted = settings.raft_leader_lease.0;
    let most = driver.lease_max_ms();
    let origin = origin!(settings.raft_leader_lease);
    if origin.is_given() && !(1..=most).contains(&wanted) {
        return Err(origin.invalid(format!(
            "the election timeout allows a lease of at most {most}ms; raft.lease_reads = false \
             disables leases"
        )));
    }
    Ok(wanted.min(most))
}

pub(crate) fn control(settings: &Settings, jitter_seed: u64) -> ControlConfig {
    let lan = ControlConfig::lan();
    let preset = match settings.preset {
        Preset::Local => ControlConfig::local(),
        Preset::Lan => lan,
        Preset::Wan => ControlConfig {
            lease_ttl_ms: lan.lease_ttl_ms * 2,
            election_grace_ms: lan.election_grace_ms * 2,
            ..lan
        },
    };
    ControlConfig {
        retention_ms: settings.retention_age.0,
        retention_max: settings.retention_max,
        results_expire: origin!(settings.retention_age).is_given(),
        results_count: origin!(settings.retention_max).is_given(),
        kv_history_ms: settings.kv_history.0,
        jitter_seed,
        ..preset
    }
}

/// Returns `Duration::MAX` for a wait without a limit.
pub(crate) fn bootstrap_wait(
    settings: &Settings,
    peers_to_ask: usize,
    election_timeout_ms: u64,
) -> Duration {
    if let Some(given) = settings.raft_bootstrap_wait {
        return given.into();
    }
    let local = settings.preset == Preset::Local;
    match peers_to_ask {
        // A development cluster of one replica.
        0 if local && !bootstraps_alone(settings) => Duration::ZERO,
        // A replica without a leader asks for votes within two election timeouts.
        0 => Duration::from_millis(
            election_timeout_ms.saturating_mul(2).saturating_add(RECONNECT_MS),
        ),
        // Processes on one machine start at the same time.
        _ if local => Duration::from_secs(5),
        _ => Duration::MAX,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::settings::example;

    fn lease(given: &[(&str, &str)]) -> Result<u64, SettingsError> {
        Ok(driver(&example(given)?, 1)?.lease_ms)
    }

    #[test]
    fn leases_are_off_unless_asked_for_and_never_longer_than_is_safe() {
        assert_eq!(lease(&[]), Ok(0));
        assert_eq!(lease(&[("raft.leader_lease", "100ms")]), Ok(0));
        assert_eq!(lease(&[("raft.lease_reads", "true")]), Ok(500));
        assert_eq!(lease(&[("raft.lease_reads", "true"), ("raft.leader_lease", "760ms")]), Ok(760));
        let refused = lease(&[("raft.lease_reads", "true"), ("raft.leader_lease", "761ms")])
            .unwrap_err()
            .to_string();
        assert!(refused.contains("at most 760ms"), "{refused}");
    }
}
