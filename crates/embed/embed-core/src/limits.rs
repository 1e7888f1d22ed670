//! Limits of this crate.

use raftgrid_base::Backoff;
use raftgrid_raft_driver::limits::PAYLOAD_BYTES_MAX;

/// Largest encoded command, in bytes.
pub const COMMAND_BYTES_MAX: usize = PAYLOAD_BYTES_MAX - 1024;
/// Largest encoded reply, in bytes.
pub const REPLY_BYTES_MAX: usize = 1 << 20;
/// Longest host:port of a replica, in bytes.
pub const ADDRESS_BYTES_MAX: usize = 512;
/// Most replies in the state for one replica. A call that outlasts so many later ones fails.
pub const REPLIES_KEPT_MAX: u128 = 1 << 20;
/// Pauses before the leader is asked again. A new leader is asked at once.
pub const RETRY_BACKOFF: Backoff = Backoff { first_ms: 10, max_ms: 250 };
/// Most timers that fire before one command. The others fire in further entries.
pub const TIMERS_FIRED_MAX: usize = 1_000;
/// While a timer is set, the leader records cluster time at least this often, in milliseconds.
pub const TICK_MS_MAX: u64 = 10_000;
/// Large ranges of deleted keys that scans skip. So many queues stay cheap.
pub const GAPS_KEPT_MAX: usize = 16;
/// Such a range is large from this number of deleted keys on.
pub const LARGE_GAP_DELETIONS: u64 = 32;
/// Longest key at the end of such a range, in bytes.
pub const GAP_KEY_BYTES_MAX: usize = 512;
