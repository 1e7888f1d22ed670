//! Limits and times of trees and their transfers.

use raftgrid_base::Backoff;

/// Bytes of a full chunk. Small chunks spread evenly over the members of a gang, and large ones
/// need fewer rows.
pub const CHUNK_BYTES: usize = raftgrid_proto::limits::TREE_CHUNK_BYTES_MAX;
/// A smaller file shares its chunk with others.
pub const SMALL_FILE_BYTES: u64 = 1 << 20;
/// Bytes and files in a chunk of small files. It stays as long as one of them does.
pub const PACK_BYTES_MAX: u64 = 8 << 20;
pub const PACK_FILES_MAX: usize = 2_048;
/// Up to so many folders at the top of an upload get chunks of their own.
pub const SEPARATE_FOLDERS_MAX: usize = 16;
/// Largest piece, in bytes: a chunk from before format 5.
pub const PIECE_BYTES_MAX: u32 = 64 << 20;

/// Files, folders and links in a tree.
pub const ENTRIES_MAX: usize = 2_000_000;
/// Entries of a tree that a replica streams as a tar file. It has them all in memory.
pub const TAR_ENTRIES_MAX: usize = 250_000;
/// Bytes of all files in a tree.
pub const TREE_BYTES_MAX: u64 = raftgrid_proto::limits::TREE_BYTES_MAX;
/// Bytes of a path or of a link's target, as in Linux.
pub const PATH_BYTES_MAX: usize = 4_096;

/// Bytes of the paths of all folders that a tar file implies, but doesn't list.
pub const IMPLIED_PATH_BYTES_MAX: usize = 64 << 20;

/// Mean number of items in a page, and the largest number.
pub const PAGE_ITEMS: u64 = 128;
pub const PAGE_ITEMS_MAX: usize = 512;
/// Pieces in one record. A larger file has several records.
pub const RECORD_PIECES_MAX: usize = 512;
/// Levels of pages below the root.
pub const PAGE_LEVELS_MAX: usize = 4;

/// Chunks that travel in one direction at first, and at most.
pub const WINDOW_FIRST: usize = 4;
pub const WINDOW_MAX: usize = 8;
/// The window grows after a chunk that was quicker, and halves after one that was slower.
pub const QUICK_CHUNK_MS: u64 = 2_000;
pub const SLOW_CHUNK_MS: u64 = 20_000;
/// The longest pause of an upload for the sync of a training. A replica ends a silent upload later.
pub const SYNC_PAUSE_MS: u64 = raftgrid_proto::limits::STATE_CHUNK_PAUSE_MS;
/// How long transfers avoid a replica that they couldn't reach.
pub const AVOIDED_MS: u64 = 30_000;
/// How long a chunk is tried while the cluster is unavailable.
pub const PATIENCE_MS: u64 = 20_000;
pub const BACKOFF: Backoff = Backoff { first_ms: 50, max_ms: 1_000 };
/// Tries to send the fragments of a chunk straight to their replicas.
pub const DIRECT_TRIES: u32 = 2;
/// A chunk is damaged if a working cluster fails to serve it so often.
pub const READS_MAX: u32 = 3;

/// Bytes in one answer of a peer.
pub const PEER_ANSWER_BYTES: usize = 2 << 20;
/// Pause before a peer is asked again.
pub const PEER_POLL_MS: u64 = 25;
/// How long a member waits for a peer that hasn't begun with a tree, once for each peer.
pub const PEER_START_MS: u64 = 10_000;
/// How long it waits for a chunk that a peer is fetching.
pub const PEER_CHUNK_MS: u64 = 60_000;
/// A peer that takes longer for all of a chunk counts as failed.
pub const PEER_TRANSFER_MS: u64 = 3 * PEER_CHUNK_MS;
