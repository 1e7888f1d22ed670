//! Limits of the mirror.

use raftgrid_base::Backoff;

/// How often the mirror scans for new artifacts, in milliseconds.
pub const SCAN_INTERVAL_MS: u64 = 1_000;
/// Rows of artifacts that are read at once.
pub const ROWS_AT_ONCE: usize = 1_024;
/// Bytes of one part of an upload, which is also how much is in memory. Smaller artifacts are sent
/// in one request.
pub const PART_BYTES: u64 = 8 * 1024 * 1024;
/// Parts that S3 allows in one object. Larger artifacts use larger parts.
pub const PARTS_MAX: u64 = 10_000;
/// Lowest upload rate that can be configured. One part then takes two minutes.
pub const BYTES_PER_SECOND_MIN: u64 = 64 * 1024;
/// Pauses after failures.
pub const BACKOFF: Backoff = Backoff { first_ms: 1_000, max_ms: 60_000 };
/// How often a continuing failure is logged again, in milliseconds.
pub const REMIND_MS: u64 = 600_000;
/// How often the leader asks the destination again what it has, in milliseconds.
pub const RECHECK_MS: u64 = 24 * 3_600_000;
/// Timeout for connecting, in milliseconds.
pub const CONNECT_MS: u64 = 5_000;
/// Timeout of a request, in milliseconds. It allows for a whole part on a slow link.
pub const REQUEST_MS: u64 = 180_000;
/// Retries of one request before it counts as failed.
pub const REQUEST_RETRIES: usize = 2;
/// How long after the first attempt a request is still retried, in milliseconds.
pub const REQUEST_RETRY_MS: u64 = 20_000;
/// The same for the requests of a multipart upload.
pub const PART_RETRY_MS: u64 = 120_000;
/// Unused connections are closed after this time, in milliseconds.
pub const CONNECTION_IDLE_MS: u64 = 30_000;
/// Threads for blocking work: files and DNS.
pub const BLOCKING_THREADS: usize = 2;
/// Bytes of an error's cause in a log line.
pub const CAUSE_BYTES_MAX: usize = 600;
/// Bytes of the note about an unfinished upload, which contains the upload's id.
pub const NOTE_BYTES_MAX: u64 = 8 * 1024;
/// How long the end of the process waits for a write to a directory, in milliseconds.
pub const STOP_MS: u64 = 2_000;

const _: () = assert!(PART_BYTES >= 5 * 1024 * 1024, "S3 accepts smaller parts only at the end");
