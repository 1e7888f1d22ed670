//! Limits of the databases in one process. Small machines run three replicas and their workers.

/// Size of a memtable of the log. There are several small ones, so that the raft thread does not
/// wait for a flush.
pub const LOG_WRITE_BUFFER_BYTES: usize = 4 << 20;
/// Most memtables of the log, including the active one.
pub const LOG_WRITE_BUFFERS_MAX: i32 = 8;
/// Size from which an entry of the log is flushed to a blob file.
pub const LOG_BLOB_BYTES_MIN: u64 = 2 << 10;
/// Size of a memtable of the tables.
pub const STATE_WRITE_BUFFER_BYTES: usize = 16 << 20;
/// Most memtables of the tables, including the active one. RocksDB delays a requested flush until
/// one more full memtable would be within the limit. With three, one can be on its way to the disk.
pub const STATE_WRITE_BUFFERS_MAX: i32 = 3;
/// Number of level-0 files of the tables that are compacted together. With random keys, this
/// rewrites the whole next level, so more files mean less work per row. But a lookup asks the
/// filter of each file.
pub const STATE_LEVEL0_FILES_COMPACTED: i32 = 8;
/// Number of level-0 files of the tables from which RocksDB slows down writers. RocksDB also delays
/// every requested flush, and so every snapshot, until one more file would be below this number.
/// Compacting level 0 after a bulk load takes tens of seconds, and new files pile up until it ends:
/// two gigabytes of rows in a minute, with a snapshot every half second, led to 62 files. The index
/// and filter of a full file take about 200 KiB of memory.
pub const STATE_LEVEL0_FILES_SLOWDOWN: i32 = 192;
/// Number of level-0 files of the tables from which writers wait.
pub const STATE_LEVEL0_FILES_MAX: i32 = 224;
/// Share of deletions from which a file of the tables is compacted at once.
pub const STATE_DELETIONS_SHARE: f64 = 0.5;
/// Default size of the block cache that both databases share.
pub const BLOCK_CACHE_BYTES: usize = 8 << 20;
/// Size of the block cache for verifying a state.
pub const VERIFY_CACHE_BYTES: usize = 2 << 20;
/// Most threads for flushes and compactions in a process: one each, so that the raft thread keeps
/// its core.
pub const BACKGROUND_JOBS_MAX: i32 = 2;
/// Size of a table file.
pub const TABLE_FILE_BYTES: u64 = 16 << 20;
/// A background write passes its pages to the disk in steps of this size, so that an fsync of the
/// log never waits behind a large write.
pub const BYTES_PER_SYNC: u64 = 1 << 20;
/// Size of a file of RocksDB's own event log.
pub const EVENT_LOG_BYTES_MAX: usize = 1 << 20;
/// Number of event log files to keep.
pub const EVENT_LOGS_KEPT: usize = 2;
/// Size from which RocksDB rewrites its list of files. The list grows with each flush, by default
/// to 1 GiB, and each snapshot copies it.
pub const MANIFEST_BYTES_MAX: usize = 512 << 10;
/// Bits per key in the filters of table files.
pub const FILTER_BITS_PER_KEY: f64 = 10.0;
/// Size of the filter of a memtable, as a share of the memtable.
pub const MEMTABLE_FILTER_SHARE: f64 = 0.01;

const _: () = assert!(LOG_WRITE_BUFFER_BYTES * LOG_WRITE_BUFFERS_MAX as usize <= 32 << 20);
const _: () = assert!(STATE_WRITE_BUFFER_BYTES * STATE_WRITE_BUFFERS_MAX as usize <= 48 << 20);
const _: () = assert!(STATE_LEVEL0_FILES_SLOWDOWN < STATE_LEVEL0_FILES_MAX);
