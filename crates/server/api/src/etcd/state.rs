//! What all calls of the etcd API share.

use std::sync::atomic::AtomicU64;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use raftgrid_replica::RecentEvents;

use super::pacer::Pacer;
use super::page_counts::PageCounts;
use crate::config::ApiConfig;
use crate::limits;
use crate::resources::budget::Budget;
use crate::resources::pool::{AsyncPool, Gate};

pub(crate) struct EtcdState {
    /// The cluster's id as a number.
    pub(super) cluster_id: OnceLock<u64>,
    /// Position of the newest write that this replica has acknowledged. A follower applies it
    /// later.
    pub(super) acknowledged: AtomicU64,
    pub(super) recent_events: RecentEvents,
    pub(super) pacer: Pacer,
    pub(super) progress_interval: Duration,
    pub(super) client_tls: bool,
    pub(super) raft_tls: bool,
    /// Reads many rows, so that other calls don't wait.
    pub(super) scans: AsyncPool,
    pub(super) counts: Arc<PageCounts>,
    pub(super) range_bytes: Budget,
    /// Separate, so that a huge range neither waits for all others nor delays them.
    pub(super) huge_range_bytes: Budget,
    pub(super) waiting_bytes: Budget,
    pub(super) watch_bytes: Budget,
    /// Admits one call at a time, because two would choose the same id.
    pub(super) member_additions: Gate,
}

impl EtcdState {
    pub(crate) fn new(config: &ApiConfig) -> Self {
        Self {
            cluster_id: OnceLock::new(),
            acknowledged: AtomicU64::new(0),
            recent_events: RecentEvents::default(),
            pacer: Pacer::default(),
            progress_interval: config.progress_interval,
            client_tls: config.client_tls,
            raft_tls: config.raft_tls,
            scans: AsyncPool::new("scan", limits::SCAN_THREADS, limits::SCANS_WAITING_MAX),
            counts: Arc::default(),
            range_bytes: Budget::new("bytes in responses to ranges", limits::RANGES_BYTES_MAX),
            huge_range_bytes: Budget::new(
                "bytes in responses to huge ranges",
                limits::HUGE_RANGE_BYTES_MAX,
            ),
            waiting_bytes: Budget::new("bytes in waiting calls", limits::WAITING_BYTES_MAX),
            watch_bytes: Budget::new("bytes in watches", limits::WATCHES_BYTES_MAX),
            member_additions: Gate::new("additions of members", 1),
        }
    }
}
