//! Limits of the store, with the relations that must hold between them.

/// Most bytes of decoded entries in memory. The raft thread reads these without disk access.
pub const LOG_CACHE_BYTES_MAX: u64 = 4 << 20;
/// Most decoded entries in memory.
pub const LOG_CACHE_ENTRIES_MAX: usize = 16_384;
/// Bytes that an entry counts besides its data when a reply is limited in size.
pub const ENTRY_OVERHEAD_BYTES: u64 = 32;
/// A flush is requested after this many bytes of unflushed table changes.
pub const UNFLUSHED_BYTES_MAX: u64 = 64 << 20;
/// A flush is requested after this many unflushed row changes. A command causes about one.
pub const UNFLUSHED_CHANGES_MAX: u64 = 200_000;
/// Most files in a snapshot. A sender that names more is refused.
pub const SNAPSHOT_FILES_MAX: usize = 65_536;
/// Longest file name in a snapshot, in bytes.
pub const FILE_NAME_BYTES_MAX: usize = 128;
/// Most bytes in one read of a snapshot file.
pub const CHUNK_BYTES_MAX: usize = 4 << 20;
/// Longest cluster id, in bytes.
pub const CLUSTER_ID_BYTES_MAX: usize = 256;
/// Most members of a configuration.
pub const MEMBERS_MAX: usize = 1_024;
/// Free disk space below which a replica refuses writes, in bytes.
pub const LOW_WATER_BYTES: u64 = 512 << 20;
/// Size of the ballast file, in bytes. It reserves space for truncation, flushes and deletions on a
/// full disk.
pub const BALLAST_BYTES: u64 = 64 << 20;

const _: () = assert!(BALLAST_BYTES < LOW_WATER_BYTES);
const _: () = assert!(LOG_CACHE_BYTES_MAX < UNFLUSHED_BYTES_MAX);
const _: () = assert!(LOG_CACHE_ENTRIES_MAX > 0);

/// Smallest distance between the end of the old log and the base of a new cluster. It covers
/// everything that the lost replicas may have written after that end.
pub const BASE_GAP: u64 = 1 << 32;
/// Most indexes that a cluster uses per second. It keeps apart the bases of two clusters that were
/// made from the same state at different times.
pub const BASE_STEP_PER_SECOND: u64 = 1 << 14;
/// 2026-01-01T00:00:00Z in Unix seconds. [`BASE_STEP_PER_SECOND`] counts from here.
pub const BASE_EPOCH_UNIX_S: u64 = 1_767_225_600;
/// Highest index of a base. Positions have 48 bits for the index.
pub const BASE_INDEX_MAX: u64 = 1 << 47;
/// Most bytes of entries that a tool reads from the log at once.
pub const REPLAY_BYTES_MAX: u64 = 4 << 20;
