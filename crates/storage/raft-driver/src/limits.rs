//! Limits of this crate.

/// Largest payload of one proposal, in bytes.
pub const PAYLOAD_BYTES_MAX: usize = 256 << 10;
/// Largest packed entry, in bytes, framing included.
pub const ENTRY_BYTES_MAX: usize = 1 << 20;
/// Approximate memory of an entry besides its data, in bytes.
pub const ENTRY_OVERHEAD_BYTES: usize = 96;
/// Most payloads in one entry. The position of a payload has 16 bits.
pub const ENTRY_PAYLOADS_MAX: usize = (1 << 16) - 1;
/// Largest context of a membership change, in bytes.
pub const CHANGE_CONTEXT_BYTES_MAX: usize = 64 << 10;
/// Most bytes of entries in one append message.
pub const MESSAGE_BYTES_MAX: u64 = 1 << 20;
/// Most unacknowledged append messages to one follower.
pub const MESSAGES_INFLIGHT_MAX: usize = 256;
/// Most bytes of uncommitted entries on a leader.
pub const UNCOMMITTED_BYTES_MAX: u64 = 64 << 20;
/// Most bytes of committed entries in one `Ready`.
pub const COMMITTED_BYTES_PER_READY_MAX: u64 = 8 << 20;
/// Most bytes of proposals that wait for a running fsync. More are refused with `Busy`.
pub const PROPOSALS_WAITING_BYTES_MAX: usize = 8 << 20;
/// Most waiting reads. More are refused with `Busy`.
pub const READS_WAITING_MAX: usize = 1 << 16;
/// Most concurrent ReadIndex rounds. Further reads join the next round.
pub const READ_ROUNDS_MAX: usize = 64;
/// Most bytes of entries that a leader keeps in the log for a follower that responds.
pub const KEPT_LOG_BYTES_MAX: u64 = 4 << 30;
/// After an fsync of this many election timeouts, a leader steps down even if no other replica took
/// over.
pub const STALLED_ELECTION_TIMEOUTS: u64 = 3;
/// Highest term accepted from a peer: far above any real term, and far below an overflow.
pub const TERM_MAX: u64 = 1 << 62;
/// How far the term in a message from a non-member may exceed the local term. Without this limit,
/// one such message with the highest term would end all elections: the term of the next campaign
/// would be out of range on every replica. A group that holds ten elections a second needs thirteen
/// years for this many terms.
pub const TERM_LEAP_MAX: u64 = 1 << 32;
/// Highest index accepted from a peer.
pub const INDEX_MAX: u64 = 1 << 62;
/// Most bytes of entries in an append that a follower accepts while its disk is almost full. The
/// empty entry of a new leader and commands that free space are smaller. A follower that falls
/// behind catches up when it has disk space again.
pub const LOW_DISK_SPACE_APPEND_BYTES_MAX: usize = 4 << 10;
/// If too few voters have disk space for a quorum, the others must accept this many bytes of
/// entries. It covers all uncommitted entries, and is far below the free space of a disk that is
/// almost full.
pub const LOW_DISK_SPACE_BACKLOG_BYTES_MAX: u64 = 128 << 20;
/// Most reads, and most other inputs of clients, that wait for the raft thread.
pub const CLIENT_INBOX_MAX: usize = 4096;
/// Most messages of peers that wait for the raft thread.
pub const PEER_INBOX_MAX: usize = 4096;
/// Most inputs that one turn takes from an inbox, so that the other inboxes get their share.
pub const INPUTS_PER_TURN_MAX: usize = 1024;
/// Bytes of entries after which the apply thread stops adding to one call of `StateMachine::apply`.
pub const APPLY_BATCH_BYTES_MAX: usize = 4 << 20;
/// How often an idle apply thread checks whether the tables were flushed, in milliseconds.
pub const FLUSH_POLL_MS: u64 = 500;
/// Milliseconds that the apply thread pauses after a job while the state has no readers.
pub const APPLY_PAUSE_MS: u64 = 10;
/// Shortest election timeout, in ticks. A shorter one leaves no range for the random part.
pub const ELECTION_TICKS_MIN: u64 = 3;

const _: () = assert!(ENTRY_BYTES_MAX <= PROPOSALS_WAITING_BYTES_MAX);
const _: () = assert!(PROPOSALS_WAITING_BYTES_MAX as u64 <= UNCOMMITTED_BYTES_MAX);
const _: () = assert!((LOW_DISK_SPACE_APPEND_BYTES_MAX as u64) < MESSAGE_BYTES_MAX);
const _: () = assert!(LOW_DISK_SPACE_BACKLOG_BYTES_MAX > UNCOMMITTED_BYTES_MAX);
const _: () = assert!(MESSAGE_BYTES_MAX <= UNCOMMITTED_BYTES_MAX);
/// Longest fsync of a leader, if the election timeout is shorter.
pub const FSYNC_MS_MAX: u64 = 2_000;
