//! Limits and default times of checkpoint folders.

/// Default time without a change after which a save of an unknown format is complete.
pub const QUIET_MS: u64 = 10_000;
/// A job warns if a save stays incomplete for so many quiet times.
pub const QUIET_TIMES_BEFORE_WARNING: u64 = 12;
/// Pause after a snapshot that a member or the cluster couldn't store, in milliseconds.
pub const RETRY_PAUSE_MS: u64 = 2_000;
/// Snapshots that are tried after a program has failed or was stopped.
pub const LAST_ORDERS_MAX: u32 = 3;
/// Difference between the clocks of two machines that needs no further proof, in nanoseconds.
pub const CLOCK_NOISE_NS: i64 = 1_000_000_000;
/// Largest difference between the clocks of two healthy workers, in nanoseconds.
pub const CLOCK_OFFSET_NS_MAX: i64 = 20_000_000_000;
/// A file up to this size may name the newest checkpoint, but doesn't hold a model.
pub const POINTER_BYTES_MAX: u64 = 4 << 10;
/// Bytes of a chunk. A file is stored as chunks, and equal chunks are stored once.
pub const CHUNK_BYTES: u64 = 64 << 20;
/// Files, folders and links in a checkpoint folder.
pub const ENTRIES_MAX: usize = 100_000;
/// Deleted folders that a member remembers, beside those of the snapshot that it was given.
pub const DELETED_MAX: usize = 1_024;
/// Largest JSON file that is parsed to see whether it is whole.
pub const JSON_BYTES_MAX: u64 = 64 << 20;
/// Restored files that are watched to see whether the program resumes.
pub const WATCHED_FILES_MAX: usize = 2_048;
