//! Limits and intervals of gossip.

use std::time::Duration;

/// Bytes of a datagram. It fits into one Ethernet frame.
pub(crate) const DATAGRAM_BYTES_MAX: usize = 1_400;
/// Bytes of an address or a cluster id. The largest header has three members, and must fit.
pub(crate) const TEXT_BYTES_MAX: usize = 128;
/// Members that are remembered, including those that are down. The last datagram may add a few
/// more.
pub(crate) const MEMBERS_MAX: usize = 4_096;
/// Further members that are remembered if they are replicas. Also the most that are reported.
pub(crate) const REPLICAS_MAX: usize = 64;
pub(crate) const SECRET_BYTES_MIN: usize = 32;
/// Bytes that are read of a key file.
pub(crate) const SECRET_BYTES_MAX: u64 = 4_096;

/// Time for a suspected member to answer, before it counts as down.
pub(crate) const SUSPICION: Duration = Duration::from_secs(6);
/// How long a member that is down is remembered.
pub(crate) const DOWN_KEPT: Duration = Duration::from_secs(600);
/// How often a joining replica looks whether gossip has found its cluster.
pub(crate) const CLUSTER_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How often news is passed on.
pub(crate) const NEWS_INTERVAL: Duration = Duration::from_millis(250);
/// How often a member that knows no other replica asks its seeds.
pub(crate) const SEARCH_INTERVAL: Duration = Duration::from_secs(1);
/// How often a member asks for members that it may have missed.
pub(crate) const REPAIR_INTERVAL: Duration = Duration::from_secs(10);
/// Longest delay of a timer.
pub(crate) const TICK: Duration = Duration::from_millis(50);
/// Shortest time between two log lines about refused datagrams.
pub(crate) const REFUSAL_LOG_INTERVAL: Duration = Duration::from_secs(600);
