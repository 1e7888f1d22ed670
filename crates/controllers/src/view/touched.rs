//! Tells the controllers which object a row change concerns.

use raftgrid_proto::v1::{HistoryGroup, KvLeaseRow};

/// The object that a row change concerns.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Touched {
    Meta,
    /// Sequence.
    Task(u64),
    Node(String),
    /// Name.
    Queue(String),
    /// Sequence. The job's row, a round, an assignment or a contribution changed.
    Job(u64),
    Artifact(u64),
    /// Sequence of a finished task whose dependents are not all resolved.
    Unresolved(u64),
    Schedule(String),
    History(Ended),
    /// The counters of keys changed.
    KvHistory,
    /// A lease of the etcd API. `None`: it was deleted.
    KvLease(i64, Option<KvLeaseRow>),
    Nothing,
}

/// An entry of the table `History`: a job, or an ended task without a job.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Ended {
    pub(crate) group: HistoryGroup,
    pub(crate) ended_ms: u64,
    pub(crate) sequence: u64,
    /// Whether it was added. Otherwise it was removed.
    pub(crate) present: bool,
}
