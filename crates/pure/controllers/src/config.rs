//! The settings of the controllers, and their presets.

use crate::limits::{KV_HISTORY_MS_DEFAULT, RETENTION_MAX_DEFAULT, RETENTION_MS_DEFAULT};

/// Heartbeats, timeouts and retry delays. A preset sets all of them; see
/// docs/reference/controld.md.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Config {
    /// Heartbeat interval of workers that hold leases.
    pub heartbeat_ms: u64,
    /// Number of missed heartbeats after which a node is UNKNOWN.
    pub unknown_after_heartbeats: u64,
    /// Time without a renewal after which a lease expires.
    pub lease_ttl_ms: u64,
    /// How long a new leader expires no leases. Twice the TTL.
    pub election_grace_ms: u64,
    /// How long a cancelled task may stay in STOPPING before the leader no longer renews its
    /// lease.
    pub cancel_grace_ms: u64,
    /// Retry delay after the first failure. It doubles with each further failure.
    pub backoff_ms: u64,
    /// Maximum retry delay.
    pub backoff_ms_max: u64,
    /// How long ended jobs, and ended tasks without a job, are kept.
    pub retention_ms: u64,
    /// How many of them are kept for each group: jobs and tasks, each. Jobs with a model don't
    /// count.
    pub retention_max: usize,
    /// Whether `retention_ms` also applies to those with results.
    pub results_expire: bool,
    /// Whether `retention_max` also applies to those with files.
    pub results_count: bool,
    /// How long the history of keys is kept.
    pub kv_history_ms: u64,
    /// Seed for the jitter of retry delays.
    pub jitter_seed: u64,
}

impl Config {
    /// For a single machine with fast failover: heartbeat every 0.25 s, UNKNOWN after 4 missed
    /// heartbeats (1 s), lease TTL 3 s, election grace 6 s.
    pub fn local() -> Self {
        Self {
            heartbeat_ms: 250,
            unknown_after_heartbeats: 4,
            lease_ttl_ms: 3_000,
            election_grace_ms: 6_000,
            cancel_grace_ms: 5_000,
            backoff_ms: 250,
            backoff_ms_max: 5_000,
            retention_ms: RETENTION_MS_DEFAULT,
            retention_max: RETENTION_MAX_DEFAULT,
            results_expire: false,
            results_count: false,
            kv_history_ms: KV_HISTORY_MS_DEFAULT,
            jitter_seed: 0,
        }
    }

    /// For a data centre: heartbeat every 1 s, UNKNOWN after 3 missed heartbeats, lease TTL 15 s,
    /// election grace 30 s.
    pub fn lan() -> Self {
        Self {
            heartbeat_ms: 1_000,
            unknown_after_heartbeats: 3,
            lease_ttl_ms: 15_000,
            election_grace_ms: 30_000,
            cancel_grace_ms: 20_000,
            backoff_ms: 1_000,
            backoff_ms_max: 60_000,
            retention_ms: RETENTION_MS_DEFAULT,
            retention_max: RETENTION_MAX_DEFAULT,
            results_expire: false,
            results_count: false,
            kv_history_ms: KV_HISTORY_MS_DEFAULT,
            jitter_seed: 0,
        }
    }
}
