//! Limits of the client.

use std::ops::RangeInclusive;
use std::time::Duration;

use raftgrid_proto::limits::CHUNK_BYTES_MAX;

use raftgrid_base::Backoff;
use raftgrid_proto::limits::{SESSION_CALLS_MAX, SESSION_VALUE_BYTES_MAX};
use raftgrid_rpc::channel::MESSAGE_BYTES_MAX;

/// Endpoints that are remembered. Further ones are ignored.
pub const ENDPOINTS_MAX: usize = 32;
/// Idle streams that `CallStreams` keeps. Further ones are closed.
pub const IDLE_STREAMS_MAX: usize = 512;
/// Timeout of one attempt, unless the caller sets another. A stopped replica doesn't answer at all.
pub const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(3);
/// Pauses after all endpoints were tried once.
pub const BACKOFF: Backoff = Backoff { first_ms: 20, max_ms: 500 };
/// A call ends after this time if all endpoints fail in the TLS handshake. Waiting rarely helps
/// then.
pub const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a request goes to no further replica after two have vanished with it. A service is
/// back by then.
pub const SUSPICION_TIME: Duration = Duration::from_secs(60);
/// Timeout of a call, unless the caller sets another.
pub const CALL_TIMEOUT: Duration = Duration::from_secs(15);
/// Pause between two questions how much of an upload a replica has.
pub const RESUME_PAUSE: Duration = Duration::from_millis(50);
/// Timeout of the first chunk of a download, unless the caller sets another.
pub const FIRST_CHUNK: Duration = Duration::from_secs(60);
/// Timeout of a stream, unless the caller sets another.
pub const STREAM_TIMEOUT: Duration = Duration::from_secs(3_600);
/// Timeout of one call of `cluster_states`.
pub const STATE_TIMEOUT: Duration = Duration::from_secs(2);
/// Pause before each round of probes. So a short command never probes.
pub const PROBE_INTERVAL: Duration = Duration::from_secs(2);
/// Timeout of each call of a probe. A slower replica gets no share of the reads.
pub const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

/// Timeout of a transfer, unless the caller sets another. In effect, only a lack of progress ends
/// it.
pub const TRANSFER_TIMEOUT: Duration = Duration::from_secs(30 * 24 * 3_600);
/// A transfer without progress for this time continues on another endpoint. That is enough for
/// links of 20 kB/s.
pub const STALL: Duration = Duration::from_secs(45);
/// Shortest time without progress after which the client checks whether the replica still answers.
pub const SUSPECT_AFTER: Duration = Duration::from_secs(1);
/// Divides the age of a transfer beyond `STALL`. The result is how long its replica may be silent.
pub const AGE_PER_PATIENCE: u32 = 10;
/// A replica gets `STALL` and a second for so many bytes to store an upload, or to prepare a
/// download.
pub const STORED_BYTES_PER_S_MIN: u64 = 256 << 10;
/// Smaller uploads are sent again from the start.
pub const RESUME_BYTES_MIN: u64 = 1 << 20;
/// After a stream broke, the client waits for the replica as long as the upload has taken, within
/// these bounds. Another replica could take the whole upload instead.
pub const RESUME_WAIT_MIN: Duration = Duration::from_secs(1);
/// The upper bound that belongs to [`RESUME_WAIT_MIN`].
pub const RESUME_WAIT_MAX: Duration = Duration::from_secs(5);

/// Messages in flight, counted separately for writes and for reads. Further calls wait and share a
/// batch.
pub const BATCHES_RUNNING_MAX: usize = 2;
/// Calls in one batch.
pub(crate) const BATCH_CALLS_MAX: usize = 512;
/// A larger request gets a message of its own.
pub(crate) const BATCHED_BYTES_MAX: usize = SESSION_VALUE_BYTES_MAX;

/// The sizes of the messages of a fragment. They grow while each takes less than `QUICK_MESSAGE`.
pub(crate) const FRAGMENT_MESSAGE_BYTES: RangeInclusive<usize> = 64 << 10..=CHUNK_BYTES_MAX;
pub(crate) const QUICK_MESSAGE: Duration = Duration::from_millis(250);
/// How long one read of a chunk tries the replicas. After a few of them, it counts as damaged.
pub(crate) const READ_PATIENCE: Duration = Duration::from_secs(10);
/// How long a chunk waits for a replica that has too many streams.
pub(crate) const BUSY_PATIENCE: Duration = Duration::from_secs(60);
/// Uploads up to this size are sent like a unary call. They fit into the first window of HTTP/2.
pub(crate) const UNARY_UPLOAD_BYTES_MAX: u64 = 32 << 10;

const _: () = assert!(ATTEMPT_TIMEOUT.as_millis() < CALL_TIMEOUT.as_millis());
const _: () = assert!(
    BATCH_CALLS_MAX <= SESSION_CALLS_MAX
        && 2 * BATCH_CALLS_MAX * BATCHED_BYTES_MAX <= MESSAGE_BYTES_MAX
);
const _: () = assert!(STALL.as_millis() < FIRST_CHUNK.as_millis());
const _: () = assert!(FIRST_CHUNK.as_millis() < STREAM_TIMEOUT.as_millis());
/// A full cluster is asked again only with so much time left. Otherwise the deadline would end the
/// call, and hide the cause.
pub(crate) const FULL_RETRY_TIME_MIN: Duration = Duration::from_secs(1);
