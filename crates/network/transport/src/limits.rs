//! Limits and timeouts of this crate.

use std::time::Duration;

use raftgrid_base::Backoff;

/// Messages queued for one peer. Further messages are dropped; Raft sends them again.
pub const OUTBOX_MESSAGES_MAX: usize = 4_096;
pub const OUTBOX_BYTES_MAX: usize = 64 * 1024 * 1024;
pub const FRAME_MESSAGES_MAX: usize = 128;
/// Size at which a frame is full. A larger message is sent in a frame of its own.
pub const FRAME_BYTES_MAX: usize = 1024 * 1024;
/// Largest message. It must fit into a gRPC message together with a full frame.
pub const MESSAGE_BYTES_MAX: usize = 3 * 1024 * 1024;
/// Peers that this replica can have a link to.
pub const PEERS_MAX: usize = 64;

/// Longest wait for a connection at a time. Meanwhile, Raft learns that the peer is unreachable.
pub const CONNECT_TIMEOUT: Duration = Duration::from_millis(500);
/// Time to set up a connection. With mutual TLS that takes three round trips. The next attempt
/// begins again, because packets of this one may be lost.
pub const CONNECT_TIME_MAX: Duration = Duration::from_secs(4);
/// Time to find out why a connection could not be set up.
pub const REASON_TIMEOUT: Duration = Duration::from_millis(100);
/// Time for a bootstrap member to answer the question whether the cluster exists.
pub const BOOTSTRAP_ANSWER_TIMEOUT: Duration = Duration::from_secs(2);
/// How often a waiting bootstrap member checks that its start is still wanted.
pub const BOOTSTRAP_POLL: Duration = Duration::from_millis(100);
/// Distinct reasons that are logged while a peer is unreachable. Each is logged once.
pub const REASONS_LOGGED_MAX: usize = 8;
/// Pauses before a broken stream is opened again.
pub const RECONNECT_BACKOFF: Backoff = Backoff { first_ms: 50, max_ms: 500 };
/// Shortest time between two reports to Raft that a peer is unreachable.
pub const UNREACHABLE_PAUSE: Duration = Duration::from_millis(100);

/// Snapshots sent at once. A further one is reported as failed, and Raft asks for it again.
pub const SNAPSHOTS_SENT_MAX: usize = 4;
/// Time without a chunk after which a snapshot's stream is cancelled. The next stream resumes it.
pub const SNAPSHOT_STALL: Duration = Duration::from_secs(10);
/// Attempts in a row without progress after which a snapshot is reported to Raft as failed.
pub const SNAPSHOT_TRIES: u32 = 5;
/// Pauses after attempts that made no progress.
pub const SNAPSHOT_BACKOFF: Backoff = Backoff { first_ms: 200, max_ms: 1_600 };
/// Time for a peer to say how much of a snapshot it has.
pub const SNAPSHOT_PROGRESS_TIMEOUT: Duration = Duration::from_secs(5);
/// Most bytes of data in a chunk of a snapshot.
pub const SNAPSHOT_CHUNK_BYTES_MAX: usize = 1 << 20;
/// Smallest chunk of a rate-limited snapshot. Small chunks keep a slow stream from looking stalled.
pub const SNAPSHOT_CHUNK_BYTES_MIN: usize = 4 * 1024;
/// Lowest rate limit that can be configured for a snapshot, in bytes per second.
pub const SNAPSHOT_BYTES_PER_SECOND_MIN: u64 = 4 * 1024;
/// Length of a snapshot's name in bytes.
pub const SNAPSHOT_NAME_BYTES_MAX: usize = 128;
/// Snapshots received at once.
pub const SNAPSHOTS_RECEIVED_MAX: usize = 1;

const _: () =
    assert!(FRAME_BYTES_MAX + MESSAGE_BYTES_MAX <= raftgrid_grpc::channel::MESSAGE_BYTES_MAX);
const _: () = assert!(FRAME_BYTES_MAX < OUTBOX_BYTES_MAX);
const _: () = assert!(FRAME_MESSAGES_MAX < OUTBOX_MESSAGES_MAX);

/// Hints that are tried for one replica, before its known addresses are tried again.
pub const HINTS_MAX: usize = 3;
