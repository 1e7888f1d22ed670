//! Limits of the test harness. They don't decide whether a run succeeds unless their comment says
//! so.

use std::time::Duration;

/// How long a cluster may take to recover after the last fault, for example to elect a leader. A
/// run that takes longer fails.
pub const WAIT_TIMEOUT: Duration = Duration::from_secs(60);
/// Pause between two checks of a condition.
pub const CHECK_PAUSE: Duration = Duration::from_millis(20);
/// Timeout of one attempt of a write. The next attempt goes to another replica with the same
/// request id.
pub const ATTEMPT_TIMEOUT: Duration = Duration::from_millis(700);
/// Like `ATTEMPT_TIMEOUT`, for one client that retries very often. Its writes show how long a
/// failover really takes.
pub const FREQUENT_RETRY_TIMEOUT: Duration = Duration::from_millis(60);
/// Timeout of a write with all its attempts. After that, its outcome is unknown.
pub const WRITE_TIMEOUT: Duration = Duration::from_secs(4);
/// Timeout of a read. Reads aren't retried.
pub const READ_TIMEOUT: Duration = Duration::from_millis(1_000);
/// Timeout for fetching a replica's state.
pub const STATE_TIMEOUT: Duration = Duration::from_millis(500);
/// Number of register operations after which the oldest key is no longer used and a new one is
/// added.
pub const OPS_PER_KEY: u64 = 14;
/// Number of keys that clients use at the same time.
pub const KEYS_AT_ONCE: u64 = 4;
/// Pause between two operations of a client. It limits the size of the recorded history.
pub const OP_PAUSE: Duration = Duration::from_millis(4);
/// Maximum number of violations that are printed.
pub const VIOLATIONS_SHOWN: usize = 10;
/// Number of lines that the failed parts share at the end of the output. CI shows the last 20.
pub const SUMMARY_LINES: usize = 15;
/// Maximum length of a violation in these lines.
pub const SUMMARY_LINE_CHARS_MAX: usize = 600;
/// How long each step of an upgrade lasts, while some replicas run the newer program.
pub const MIXED_FOR: Duration = Duration::from_millis(1_500);
/// Timeout of one attempt to transfer the leadership.
pub const TRANSFER_TIMEOUT: Duration = Duration::from_secs(3);
/// Timeout of one attempt to change the membership. The change may wait until a new replica has
/// caught up and until fragments have been copied.
pub const CHANGE_TIMEOUT: Duration = Duration::from_secs(20);
/// Maximum number of replicas that run at the same time.
pub const PROCESSES_MAX: usize = 6;
/// How long a training job of `bits` may take in total. A run that takes longer fails.
pub const RUN_TIMEOUT: Duration = Duration::from_secs(900);
/// Timeout for fetching the job's state, with retries.
pub const JOB_STATE_TIMEOUT: Duration = Duration::from_secs(2);
/// Longest pause between the end of a process and its restart, in milliseconds.
pub const RESTART_PAUSE_MS_MAX: u64 = 400;
/// Number of rounds for which a replica is stopped, so that the log no longer has the entries it
/// needs.
pub const STOPPED_ROUNDS: u64 = 10;
/// Number of rounds after which a crash point that wasn't reached is armed everywhere again.
pub const REARM_ROUNDS: u64 = 5;
/// Most runs that `bits` adds for missed crash points. A point that they miss too fails the part.
pub const EXTRA_RUNS_MAX: u64 = 4;
/// Maximum number of trainers in a storm. Their namespaces share 253 addresses.
pub const STORM_TRAINERS_MAX: usize = 250;
/// Pause between the kill of a worker or leader in a storm and its restart.
pub const STORM_RESTART_PAUSE: Duration = Duration::from_millis(500);
/// Pause between two looks at the workers of a storm. Times are measured this exactly.
pub const STORM_CHECK_PAUSE: Duration = Duration::from_millis(50);
/// Pause between two looks at the job of a storm.
pub const STORM_WATCH_PAUSE: Duration = Duration::from_millis(250);
/// Number of the longest pauses that the report of a storm explains.
pub const STORM_PAUSES_SHOWN: usize = 5;
/// How long after its end a fault can still delay a round, in milliseconds. A killed trainer needs
/// about this time to come back.
pub const STORM_AFTERMATH_MS: i64 = 5_000;
/// Number of rounds between two audits in a storm. The ledger has the last 100.
pub const STORM_AUDIT_ROUNDS: u64 = 25;
