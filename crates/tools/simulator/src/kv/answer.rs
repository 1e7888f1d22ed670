//! What a replica answers to a query about keys.

use raftgrid_proto::etcd::KeyValue;
use raftgrid_proto::v1::CommandReply;

use super::Change;

#[derive(Clone, Debug)]
pub enum KvAnswer {
    /// `revision` is the newest one, also if the keys are older.
    Range { revision: u64, keys: Vec<KeyValue> },
    /// `None`: the lease has ended.
    Renewed { left_ms: Option<u64> },
    /// The watch continues at the revision `next`.
    Changes { changes: Vec<Change>, next: u64 },
    /// The history before this revision is gone.
    Compacted(u64),
    /// The range is newer than this revision, which is the newest.
    Future(u64),
    /// The reply to each packed command.
    Replies(Vec<CommandReply>),
}
