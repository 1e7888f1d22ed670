//! Limits of the fragment files.

/// Bytes covered by one CRC-32C. So each shard of a stripe is one verified block.
pub const BLOCK_BYTES: usize = raftgrid_proto::erasure_code::UNIT_BYTES;
/// Bytes of decoded artifacts that a replica caches. A larger artifact is cached alone.
pub const CACHE_BYTES_MAX: u64 = 4 * 1024 * 1024 * 1024;
/// Derived artifacts that stay in the cache whatever their size: a model and a state for eight
/// jobs.
pub const CACHED_DERIVED_MIN: usize = 16;
/// Bytes that were written out of order are read back for hashing in pieces of this size.
pub const HASH_PIECE_BYTES: usize = 1024 * 1024;
/// A fragment is encoded into a file in pieces of this size.
pub const ENCODE_PIECE_BYTES: usize = 256 * 1024;
/// A fragment of at least this many bytes bypasses the page cache.
pub const DIRECT_FILE_BYTES_MIN: u64 = 4 * 1024 * 1024;
/// It goes to the disk in pieces of this size, which is that of a huge page.
pub const DIRECT_PIECE_BYTES: usize = 2 * 1024 * 1024;
