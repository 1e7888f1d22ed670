//! The settings of the transport.

use std::time::Duration;

use slog::Logger;

use crate::handshake::Identity;

#[derive(Clone)]
pub struct TransportConfig {
    pub identity: Identity,
    /// Rate limit of each outgoing snapshot in bytes per second; 0 means no limit.
    pub snapshot_bytes_per_second: u64,
    /// Time after which a snapshot that is still being sent is reported as failed.
    pub snapshot_timeout: Duration,
    pub logger: Logger,
}
