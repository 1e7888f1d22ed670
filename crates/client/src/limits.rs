//! Limits of the client.

use std::time::Duration;

/// Endpoints that are remembered. Further ones are ignored.
pub const ENDPOINTS_MAX: usize = 32;
/// Timeout of one attempt, unless the caller sets another. A stopped replica doesn't answer at all.
pub const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(3);
/// First pause after all endpoints were tried once.
pub const BACKOFF_FIRST: Duration = Duration::from_millis(20);
/// Longest pause between two rounds of attempts.
pub const BACKOFF_MAX: Duration = Duration::from_millis(500);
/// A call ends after this time if all endpoints fail in the TLS handshake. Waiting rarely helps then.
pub const HANDSHAKE_PATIENCE: Duration = Duration::from_secs(1);
/// Timeout of a call, unless the caller sets another.
pub const CALL_TIMEOUT: Duration = Duration::from_secs(15);
/// An upload or download without progress for this time continues on another endpoint.
pub const CHUNK_STALL: Duration = Duration::from_secs(5);
/// Timeout of the question how much of an upload a replica has.
pub const RESUME_ASK: Duration = Duration::from_secs(2);
/// How long to wait for a replica that doesn't answer this question. Another replica could take the
/// whole upload instead.
pub const RESUME_REACH: Duration = Duration::from_secs(1);
/// Bytes per millisecond at which an upload could be sent again. While the replica answers that the
/// broken stream is still running, the client waits no longer than that would take.
pub const RESUME_BYTES_PER_MS: u64 = 4 * 1024;
/// Pause between two such questions.
pub const RESUME_PAUSE: Duration = Duration::from_millis(50);
/// Smaller uploads are sent again from the start.
pub const RESUME_BYTES_MIN: u64 = 4 * 1024 * 1024;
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

const _: () = assert!(BACKOFF_FIRST.as_millis() < BACKOFF_MAX.as_millis());
const _: () = assert!(ATTEMPT_TIMEOUT.as_millis() < CALL_TIMEOUT.as_millis());
const _: () = assert!(CHUNK_STALL.as_millis() < FIRST_CHUNK.as_millis());
const _: () = assert!(FIRST_CHUNK.as_millis() < STREAM_TIMEOUT.as_millis());
