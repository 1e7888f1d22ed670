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
/// The line that the first `gridctl up` prints admits so many workers, for so long.
pub(crate) const FIRST_INVITATION_USES: u32 = 32;
pub(crate) const FIRST_INVITATION_HOURS: u64 = 24;
/// That line makes replicas until the cluster has so many.
pub(crate) const REPLICAS_WANTED: usize = 3;
/// How long `gridctl join` tries its first call. Longer than an election with the preset `wan`.
pub(crate) const JOIN_CHECK_TIMEOUT: Duration = Duration::from_secs(12);
/// A port that accepts no connection for so long counts as blocked.
pub(crate) const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// How long `gridctl join` waits for its name. A dead worker keeps that for at most a minute.
pub(crate) const JOIN_NAME_TIMEOUT: Duration = Duration::from_secs(75);
pub(crate) const JOIN_NAME_PAUSE: Duration = Duration::from_secs(1);
/// How long `up` and `join` wait for a leader, and for the worker.
pub(crate) const MACHINE_READY_TIMEOUT: Duration = Duration::from_secs(40);
/// How long a new replica may take to get the cluster's state.
pub(crate) const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(3_600);
/// How long one call waits for a change of the members. An interrupt takes effect after it.
pub(crate) const MEMBER_CHANGE_ATTEMPT: Duration = Duration::from_secs(2);
/// How long a command may ask for the addresses of the replicas. That delays its end.
pub(crate) const MEMBERS_TIMEOUT: Duration = Duration::from_millis(300);
/// When a command that still runs first asks for them, and how often after that.
pub(crate) const MEMBERS_FIRST_PAUSE: Duration = Duration::from_secs(1);
pub(crate) const MEMBERS_PAUSE: Duration = Duration::from_secs(30);
pub(crate) const LOGIN_ENDPOINTS_MAX: usize = 16;
/// Time between SIGTERM and SIGKILL of a machine's process, as in its unit.
pub(crate) const MACHINE_STOP_TIMEOUT: Duration = Duration::from_secs(60);
pub(crate) const MACHINE_POLL_PAUSE: Duration = Duration::from_millis(50);
/// A larger local input file is stored as a tree, so that a change sends only its part.
pub(crate) const PLAIN_INPUT_BYTES_MAX: u64 = 16 << 20;
/// The longest step of the times of files, and that of a file system with whole seconds.
pub(crate) const FILE_TIME_STEP: Duration = Duration::from_millis(20);
pub(crate) const COARSE_FILE_TIME_STEP: Duration = Duration::from_secs(2);
/// `artifact describe` downloads a folder that is a tar file only up to this size.
pub(crate) const DESCRIBED_TAR_BYTES_MAX: u64 = 256 << 20;
/// It names so many files and folders at the top of a tree.
pub(crate) const DESCRIBED_NAMES_MAX: usize = 50;
