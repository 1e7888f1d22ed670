//! Limits and default times of checkpoint folders.

/// Default time without a change after which a save of an unknown format is complete.
pub const QUIET_MS: u64 = 10_000;
/// A job warns or pauses if its saves stay incomplete for so many quiet times.
pub const QUIET_TIMES_OF_PATIENCE: u64 = 12;
/// Reports are from different moments, so a mixed save counts only if it stays so for this time.
pub const EVIDENCE_MS: u64 = 2_000;
/// A job pauses if at least so many saves in a row are mixed.
pub const MIXED_SAVES_MAX: usize = 2;
/// A program reads the checkpoint from which it resumes within this time, or long before it saves.
pub const RESUME_MS: u64 = 2_000;
/// Pause after a snapshot that a member or the cluster couldn't store, in milliseconds.
pub const RETRY_PAUSE_MS: u64 = 2_000;
/// Snapshots that are tried after a program has failed or was stopped.
pub const LAST_ORDERS_MAX: u32 = 3;
/// A file that has changed so long after its mtime was copied with its old time, in nanoseconds.
pub const BACKDATED_NS: i64 = 1_000_000_000;
/// A file up to this size may name the newest checkpoint, but doesn't hold a model.
pub const POINTER_BYTES_MAX: u64 = 4 << 10;
/// A new checkpoint's upload includes at most this many bytes each of logs and of older saves.
pub const BACKLOG_BYTES: u64 = 4 << 20;
/// A file below this size is copied for its upload, because that costs less than a descriptor.
pub const COPIED_BYTES: u64 = 1 << 20;
/// Files that an upload keeps open. It copies the others.
pub const OPEN_FILES_MAX: usize = 256;
/// A member sends no further report while the unacknowledged ones have more changed paths.
pub const PATHS_IN_FLIGHT_MAX: usize = 128;
/// Files, folders and links in a checkpoint folder.
pub const ENTRIES_MAX: usize = 250_000;
/// Paths for which a member counts the writes. Beyond them, it counts none.
pub const COUNTED_PATHS_MAX: usize = 1_000_000;
/// Events of a folder between two looks. Beyond them, a member counts no more writes.
pub const EVENTS_MAX: usize = 1_000_000;
/// Shapes of paths that a member reports.
pub const SHAPES_MAX: usize = 1_024;
/// Deleted folders that a member remembers, beside those of the snapshot that it was given.
pub const DELETED_MAX: usize = 1_024;
/// Bytes of a file that are parsed for the end of its JSON, or for settings.
pub const INSPECTED_BYTES_MAX: u64 = 64 << 20;
