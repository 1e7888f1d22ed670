//! Limits of one lighthouse.

use raftgrid_proto::limits::{KV_INLINE_BYTES_MAX, MESSAGE_BYTES_MAX};

/// Members that are alive at the same time.
pub const MEMBERS_MAX: usize = 512;
/// Bytes of a member's id. torchft adds a UUID to the name that the user chooses.
pub const MEMBER_ID_BYTES_MAX: usize = 240;
/// Bytes of an encoded member, with its addresses and its data.
pub const MEMBER_BYTES_MAX: usize = 2 << 10;
/// Bytes of an encoded request, and of encoded settings. The leader keeps their unknown fields,
/// too.
pub const REQUEST_BYTES_MAX: usize = MEMBER_BYTES_MAX + 32;
/// Bytes of an encoded quorum.
pub const QUORUM_BYTES_MAX: usize = MEMBERS_MAX * (MEMBER_BYTES_MAX + 64);
/// Endpoints send heartbeats every 100 ms, so a shorter timeout would drop members that are alive.
pub const HEARTBEAT_TIMEOUT_MS_MIN: u64 = 500;

const _: () = assert!(MEMBERS_MAX * (MEMBER_ID_BYTES_MAX + 1) <= KV_INLINE_BYTES_MAX);
const _: () = assert!(2 * QUORUM_BYTES_MAX < MESSAGE_BYTES_MAX);
