//! Limits and intervals.

use std::time::Duration;

/// How far the clocks of the provider and the replica may differ.
pub const LEEWAY_MS: u64 = 60_000;
/// Time after which the keys are loaded again.
pub const RELOAD_INTERVAL: Duration = Duration::from_secs(60);
/// Shortest time between two loads. Anybody can cause a load, by sending a token with an unknown
/// key.
pub const RELOAD_INTERVAL_MIN: Duration = Duration::from_secs(5);
/// Timeout of a download of the keys, from the connection to the last byte.
pub const DOWNLOAD_TIMEOUT: Duration = Duration::from_secs(10);
/// Bytes of a JWKS.
pub const JWKS_BYTES_MAX: usize = 1 << 20;
/// Tokens that are remembered, so that their signature is checked only once.
pub const CACHED_TOKENS_MAX: usize = 1_024;
