//! Limits and waiting times of the command line. Those of dev clusters are in
//! `raftgrid_local_cluster::limits`.

use std::time::Duration;

/// Default of `--dir`.
pub(crate) const DEV_DIRECTORY: &str = ".raftgrid-dev";
/// Directory of `gridctl demo`.
pub(crate) const DEMO_DIRECTORY: &str = ".demo";
/// Default of `--timeout`, for a call with its retries. Longer than an election and a lease of the
/// preset `local` together.
pub(crate) const CALL_TIMEOUT: Duration = Duration::from_secs(30);
/// Bytes of a bundle: a script and its folder, as tar.
pub(crate) const BUNDLE_BYTES_MAX: u64 = 64 * 1024 * 1024;
/// Files in a bundle.
pub(crate) const BUNDLE_FILES_MAX: usize = 10_000;
/// Bytes of a job file.
pub(crate) const JOB_FILE_BYTES_MAX: u64 = 16 * 1024 * 1024;
/// Snapshots that one backup may take until all artifacts of a snapshot are still there.
pub(crate) const BACKUP_PASSES_MAX: u32 = 20;
/// Pause after a scheduled backup failed. It doubles with each failure, up to `--every`.
pub(crate) const BACKUP_RETRY_FIRST: Duration = Duration::from_secs(10);
/// How often an interrupted command tries to remove its scratch directory.
pub(crate) const SCRATCH_REMOVALS_MAX: u32 = 10;
/// Bytes of a file of `job audit --acks`.
pub(crate) const ACKS_BYTES_MAX: u64 = 256 * 1024 * 1024;
/// How long `kv import` tries to write a batch of keys.
pub(crate) const IMPORT_CALL_TIMEOUT: Duration = Duration::from_secs(60);
/// How long `cluster doctor` and `cluster debug` wait for one answer. They don't retry.
pub(crate) const SURVEY_TIMEOUT: Duration = Duration::from_secs(5);
/// Pages that they read of one list.
pub(crate) const SURVEY_PAGES_MAX: usize = 10;
