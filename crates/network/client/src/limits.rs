//! Limits of the client.

use std::time::Duration;

use raftgrid_base::Backoff;
use raftgrid_proto::limits::{CHUNK_BYTES_MAX, SLOW_CHUNK_BYTES};

/// Endpoints that are remembered. Further ones are ignored.
pub const ENDPOINTS_MAX: usize = 32;
/// Idle streams that `CallStreams` keeps. Further ones are closed.
pub const IDLE_STREAMS_MAX: usize = 512;
/// Timeout of one attempt, unless the caller sets another. A stopped replica doesn't answer at all.
pub const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(3);
/// Pauses after all endpoints were tried once.
pub const BACKOFF: Backoff = Backoff { first_ms: 20, max_ms: 500 };
/// A call ends after this time if all endpoints fail in the TLS handshake. Waiting rarely helps then.
pub const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(1);
/// Timeout of a call, unless the caller sets another.
pub const CALL_TIMEOUT: Duration = Duration::from_secs(15);
/// Pause between two questions how much of an upload a replica has.
pub const RESUME_PAUSE: Duration = Duration::from_millis(50);
/// Timeout of the first chunk of a download. The replica may have to fetch the bytes first.
pub const FIRST_CHUNK: Duration = Duration::from_secs(60);
/// Timeout of a stream, unless the caller sets another.
pub const STREAM_TIMEOUT: Duration = Duration::from_secs(3_600);
/// Timeout of one call of `cluster_states`.
pub const STATE_TIMEOUT: Duration = Duration::from_secs(2);
/// Pause before each round of probes. So a short command never probes.
pub const PROBE_INTERVAL: Duration = Duration::from_secs(2);
/// Timeout of each call of a probe. A slower replica gets no share of the reads.
pub const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

/// Limits of uploads and downloads that depend on the speed of the link.
#[derive(Clone, Copy, Debug)]
pub struct LinkLimits {
    /// Bytes of data in a chunk of an upload.
    pub chunk_bytes: usize,
    /// A transfer without progress for this time continues on another endpoint.
    pub stall: Duration,
    /// Timeout of the question how much of an upload a replica has.
    pub resume_ask: Duration,
    /// How long to wait for a replica that doesn't answer this question. Another replica could take
    /// the whole upload instead.
    pub resume_reach: Duration,
    /// Bytes per millisecond at which an upload could be sent again. While the replica answers that
    /// the broken stream is still running, the client waits no longer than that would take.
    pub resume_bytes_per_ms: u64,
    /// Smaller uploads are sent again from the start.
    pub resume_bytes_min: u64,
}

pub const FAST_LINK: LinkLimits = LinkLimits {
    chunk_bytes: CHUNK_BYTES_MAX,
    stall: Duration::from_secs(5),
    resume_ask: Duration::from_secs(2),
    resume_reach: Duration::from_secs(1),
    resume_bytes_per_ms: 4 * 1024,
    resume_bytes_min: 4 * 1024 * 1024,
};

/// For links of 20 kB/s and more.
pub const SLOW_LINK: LinkLimits = LinkLimits {
    chunk_bytes: SLOW_CHUNK_BYTES,
    stall: Duration::from_secs(45),
    // The offer of a first model has this timeout, too, and a replica may hold it for 5 s.
    resume_ask: Duration::from_secs(15),
    resume_reach: Duration::from_secs(5),
    resume_bytes_per_ms: 20,
    resume_bytes_min: 1024 * 1024,
};

/// Uploads up to this size are sent like a unary call. They fit into the first window of HTTP/2.
pub(crate) const UNARY_UPLOAD_BYTES_MAX: u64 = 32 << 10;

const _: () = assert!(ATTEMPT_TIMEOUT.as_millis() < CALL_TIMEOUT.as_millis());
const _: () = assert!(SLOW_LINK.stall.as_millis() < FIRST_CHUNK.as_millis());
const _: () = assert!(FIRST_CHUNK.as_millis() < STREAM_TIMEOUT.as_millis());
