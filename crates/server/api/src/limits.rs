//! Limits of the services.

use raftgrid_proto::limits::COMMAND_BYTES_MAX;
use std::time::Duration;

/// Bytes of a replica's host:port.
pub const ADDRESS_BYTES_MAX: usize = 256;
/// Bytes of the path of a task's output.
pub const OUTPUT_PATH_BYTES_MAX: usize = 256;
/// Rows in a page if the client sets no limit.
pub const PAGE_ROWS_DEFAULT: usize = 100;

/// Longest wait of a forwarded poll, in milliseconds. It is short because the poll occupies a
/// thread.
pub const FORWARDED_POLL_WAIT_MS_MAX: u32 = 1_000;
/// Timeout of a forwarded call. Longer than the longest forwarded poll.
pub const FORWARD_TIMEOUT: Duration = Duration::from_secs(10);

/// How long a thread of a pool waits for a job before it ends.
pub const THREAD_IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// Threads that read and write models, gradients, artifacts and logs.
pub const DATA_THREADS: usize = 8;
/// How long an upload or a download may move nothing before it is ended. An upload can be resumed.
/// The same holds for a session or a stream of lease renewals if its client reads no answers.
pub const STALL_TIMEOUT: Duration = Duration::from_secs(30);
/// Concurrent uploads.
pub const UPLOADS_MAX: usize = 64;
/// Concurrent uploads of fragments. They count apart, so that a checkpoint delays no gradient.
pub const FRAGMENT_UPLOADS_MAX: usize = 96;
/// Partial uploads that are kept.
pub const RESUMABLE_UPLOADS_MAX: usize = 16;
/// How long a broken upload can be resumed.
pub const RESUME_TIMEOUT: Duration = Duration::from_secs(60);
/// Concurrent downloads.
pub const DOWNLOADS_MAX: usize = 256;
/// Jobs in the data pool's queue. A stream has at most one, so a stream that was admitted is never
/// refused in the middle.
pub const DATA_QUEUE_MAX: usize = UPLOADS_MAX + FRAGMENT_UPLOADS_MAX + DOWNLOADS_MAX;
/// Threads that wait for forwarded calls.
pub const FORWARD_THREADS: usize = 32;
/// Concurrent forwarded calls, including queued ones.
pub const FORWARDS_MAX: usize = 512;
/// Threads that wait for forwarded heartbeats.
pub const HEARTBEAT_THREADS: usize = 32;
/// Timeout of a forwarded heartbeat. Short, so that a hanging leader doesn't hold up those for the
/// next one.
pub const HEARTBEAT_FORWARD_TIMEOUT: Duration = Duration::from_secs(2);
/// Forwarded heartbeats in the queue.
pub const HEARTBEATS_FORWARDED_MAX: usize = 4_096;
/// Unanswered heartbeats of one worker. It sends one at a time, but may give up on it earlier.
pub const HEARTBEATS_PER_WORKER_MAX: usize = 32;
/// Forwarded polls of one worker. Each one occupies one of `FORWARD_THREADS`.
pub const FORWARDED_POLLS_PER_WORKER_MAX: usize = 4;
/// Calls of `Stats` in the queue.
pub const STATS_WAITING_MAX: usize = 16;
/// Connections of workers without leases that are remembered.
pub const CONNECTIONS_MAX: usize = 16_384;

/// How often the permission of an open stream is checked again.
pub const RECHECK_INTERVAL: Duration = Duration::from_secs(1);
/// When a caller that has its share of the streams should try again.
pub const SHARE_RETRY_AFTER: Duration = Duration::from_millis(100);
/// For each IP address: open calls of methods that need no identity.
pub const UNAUTHENTICATED_CALLS_MAX: usize = 128;
/// Open streams of the reflection service, and its answers in a second. An answer has up to 300 KB.
pub const REFLECTION_STREAMS_MAX: usize = 32;
pub const REFLECTIONS_PER_SECOND: u32 = 100;
/// For each IP address: refusals that the audit log records, and unknown tokens that are looked up.
pub const REFUSALS_PER_SECOND: u32 = 10;
pub const REFUSALS_BURST: u32 = 1_000;
/// Objects in a record of the audit log, and the characters of each one.
pub const AUDITED_TARGETS_MAX: usize = 8;
pub const AUDITED_TEXT_CHARS_MAX: usize = 256;

/// Concurrent sessions.
pub const SESSIONS_MAX: usize = 1_024;
/// Batches of one session that are served at once. Further ones wait in the client.
pub const SESSION_BATCHES_MAX: usize = 64;
/// Bytes of the unanswered batches of all sessions. A batch that doesn't fit ends its session.
pub const SESSIONS_BYTES_MAX: usize = 256 << 20;
/// Bytes of the unanswered batches of one session. Further batches wait in the client.
pub const SESSION_BYTES_MAX: usize = 16 << 20;
/// Bytes that each session may hold even above `SESSIONS_BYTES_MAX`. So small batches always
/// get through.
pub const SESSION_RESERVED_BYTES: usize = 64 << 10;
/// Bytes that a call counts in addition to its encoding, for its decoded form and its answer.
pub const SESSION_CALL_OVERHEAD_BYTES: usize = 512;
/// Bytes of the commands that share a proposal. Further commands go into another proposal. Leaves
/// room for what a proposal adds to its commands.
pub const PROPOSAL_BYTES_MAX: usize = 192 * 1024;
/// Bytes that a proposal adds to each command: its tag and length.
pub const COMMAND_FRAME_BYTES: usize = 8;

/// Concurrent watches, including followed logs.
pub const WATCHES_MAX: usize = 4_096;
/// Concurrent streams that renew leases of the etcd API.
pub const KEEP_ALIVES_MAX: usize = 4_096;
/// Rounds that a watch reads at once.
pub const WATCH_ROUNDS_MAX: usize = 256;
/// Bytes of a trainer's report about its script. The job keeps only their beginning.
pub const SCRIPT_PROBLEM_BYTES_MAX: usize = 16 << 10;
/// Shortest time between two reads of a job's watch. Each gradient changes the rows of the job, and
/// a watch that followed each change would slow down fast rounds.
pub const WATCH_JOB_PAUSE: Duration = Duration::from_millis(25);
/// How often a call reads a value again that is overwritten while it is read.
pub const VALUE_READS_MAX: usize = 8;
/// Longest timeout of a key's watch, in seconds.
pub const KV_WATCH_SECONDS_MAX: u64 = 24 * 60 * 60;
/// Longest time between two reads of a watch. Between them it doesn't notice that its client has
/// gone.
pub const WATCH_IDLE: Duration = Duration::from_secs(1);
/// How long a follower may take to apply a command that the leader has answered.
pub const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(2);
/// How often that is checked.
pub const CATCH_UP_WAIT: Duration = Duration::from_millis(100);

/// Bytes of an ordinary response to a range of the etcd API.
pub const RANGE_BYTES_MAX: usize = 32 << 20;
/// Bytes of all such responses until they are sent. A range that doesn't fit waits.
pub const RANGES_BYTES_MAX: usize = 256 << 20;
/// Bytes of a larger response. There is one at a time. Its encoding takes as much memory again.
pub const HUGE_RANGE_BYTES_MAX: usize = 1 << 30;
/// A client has `STALL_TIMEOUT` to read a response, and as long again for each part of this size.
pub const RESPONSE_BYTES_PER_TIMEOUT: usize = 32 << 20;
/// Out-of-line values that one range reads at once.
pub const RANGE_FETCHES_MAX: usize = 4;
/// Pages whose counts are remembered.
pub const PAGE_COUNTS_MAX: usize = 256;
/// A response to a range of at most this size doesn't count, so small reads always work.
pub const SMALL_RANGE_BYTES_MAX: usize = 64 << 10;
/// Rows that a gRPC thread reads for a range. A thread for scans reads longer ranges.
pub const SHORT_RANGE_ROWS: usize = 128;
/// Threads for scans of keys, and scans that may wait for them.
pub const SCAN_THREADS: usize = 4;
pub const SCANS_WAITING_MAX: usize = 1_024;
/// How long a call of the etcd API waits for a leader, and how often it tries again.
pub const LEADER_WAIT: Duration = Duration::from_secs(7);
pub const LEADER_RETRY_PAUSE: Duration = Duration::from_millis(10);
/// How long a stream that requires a leader goes on without one, and how often it looks.
pub const STREAM_LEADERLESS_MAX: Duration = Duration::from_secs(3);
pub const LEADER_CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// How long a call of the etcd API waits for a full queue or budget, and its pauses between
/// attempts.
pub const BUSY_WAIT: Duration = Duration::from_secs(60);
pub const BUSY_PAUSE_MIN: Duration = Duration::from_millis(10);
pub const BUSY_PAUSE_MAX: Duration = Duration::from_millis(500);
/// Bytes of all calls that wait in this way. Further ones are refused.
pub const WAITING_BYTES_MAX: usize = 256 << 20;
/// What a waiting call counts in addition to its request.
pub const WAITING_CALL_BYTES: usize = 16 << 10;
/// Longest delay of a call of the etcd API that exceeds its caller's rate. Later ones are refused.
pub const RATE_DELAY_MAX: Duration = Duration::from_secs(5);
/// Mean time between two responses to watches of the etcd API on a busy replica. It must be longer
/// than a response takes on a slow machine. Otherwise the watches there would never pause.
pub const WATCH_RESPONSE_INTERVAL: Duration = Duration::from_micros(200);
/// Longest time for which a watch collects changes on a busy replica.
pub const WATCH_PAUSE_MAX: Duration = Duration::from_millis(100);
/// Bytes of a transaction of the etcd API without its out-of-line values. Leaves room for their
/// receipts.
pub const KV_TXN_INLINE_BYTES_MAX: usize = COMMAND_BYTES_MAX / 4 * 3;
/// Bytes of all watches of the etcd API, and what each one counts in addition to its keys.
pub const WATCHES_BYTES_MAX: usize = 256 << 20;
pub const WATCH_BYTES: usize = 256;
/// Watches on one stream of the etcd API.
pub const WATCHES_PER_STREAM_MAX: usize = 10_000;
/// Longest time between two looks at the store for an idle watch of the etcd API.
pub const EVENTS_IDLE: Duration = Duration::from_secs(5);
/// Bytes of the events in a response to a watch. It is only larger if the client accepts no
/// fragments.
pub const WATCH_RESPONSE_BYTES: usize = 1 << 20;
/// Above this size, each client gets fragments. The previous values of one deletion can fill the
/// memory.
pub const WATCH_RESPONSE_BYTES_MAX: usize = 32 << 20;

/// Lighthouses in the leader's memory, and those of one group.
pub const LIGHTHOUSES_MAX: usize = 512;
pub const GROUP_LIGHTHOUSES_MAX: usize = 256;
/// The leader may forget a lighthouse that no endpoint has polled for this time. Its key stays.
pub const LIGHTHOUSE_IDLE: Duration = Duration::from_secs(60);
/// Concurrent polls of lighthouses.
pub const QUORUM_POLLS_MAX: usize = 16_384;
/// Open streams of polls. An endpoint keeps one for each of its members.
pub const QUORUM_STREAMS_MAX: usize = 16_384;
/// Longest wait of a poll for its quorum. The endpoint then checks that its caller still waits.
pub const QUORUM_WAIT_MAX: Duration = Duration::from_millis(500);

/// Bytes in one chunk of a log.
pub const LOG_CHUNK_BYTES_MAX: usize = 256 * 1024;
/// Pause between two reads of a followed log.
pub const LOG_FOLLOW_PAUSE: Duration = Duration::from_millis(200);
/// How often a followed log makes sure that this replica still reaches the leader.
pub const LOG_CONFIRM_INTERVAL: Duration = Duration::from_secs(3);

const _: () = assert!(PROPOSAL_BYTES_MAX < COMMAND_BYTES_MAX);
const _: () = assert!((FORWARDED_POLL_WAIT_MS_MAX as u64) < FORWARD_TIMEOUT.as_secs() * 1_000);

/// Lists look at this many jobs of a Python executor at most, and show one of them.
pub const EXECUTOR_JOBS_MAX: usize = 256;

/// How long a list of keys waits for a newer one.
pub const KV_LIST_WAIT_MAX: Duration = Duration::from_secs(10);
