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
/// How long `kv import` tries to write a batch of keys.
pub(crate) const IMPORT_CALL_TIMEOUT: Duration = Duration::from_secs(60);
/// How long `cluster doctor` and `cluster debug` wait for one answer. They don't retry.
pub(crate) const SURVEY_TIMEOUT: Duration = Duration::from_secs(5);
/// Pages that they read of one list.
pub(crate) const SURVEY_PAGES_MAX: usize = 10;
