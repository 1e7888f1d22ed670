//! Limits of the HTTP API. `raftgrid_http::limits` has those of connections.

use std::time::Duration;

use raftgrid_proto::limits::MESSAGE_BYTES_MAX;

/// Bytes of a request, or of one line of an upload. Base64 makes bytes a third longer.
pub const JSON_BYTES_MAX: usize = MESSAGE_BYTES_MAX / 2 * 3;
/// A larger request is read only from a known caller. A larger message is converted on a thread.
pub const SMALL_BYTES_MAX: usize = 64 << 10;
/// Uploads and large requests at the same time.
pub const LARGE_REQUESTS_MAX: usize = 32;
/// How long a client may take to send or read one message.
pub const MESSAGE_TIMEOUT: Duration = Duration::from_secs(60);
/// Deadline of a call without a stream.
pub const CALL_TIMEOUT: Duration = Duration::from_secs(120);
/// How long the replica may take to store an upload after its last line.
pub const COMMIT_TIMEOUT: Duration = Duration::from_secs(600);
/// Longest silence of a stream. Until the first one ends, an error gets its own HTTP status.
pub const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(2);
/// Messages in one request to a stream of etcd.
pub const ETCD_MESSAGES_MAX: usize = 100;
