//! Tells the controllers which object a row change concerns.

use raftgrid_proto::v1::{CheckpointsRow, KvLeaseRow, RetentionClass};

/// The object that a row change concerns.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Touched {
    Checkpoints(Box<CheckpointsRow>),
    Meta,
    /// The task with this sequence number.
    Task(u64),
    Node(String),
    /// The queue with this name.
    Queue(String),
    /// The job with this sequence number: its row, a round, an assignment or a contribution.
    Job(u64),
    Artifact(u64),
    /// The finished task with this sequence number. Some of its dependents are not resolved yet.
    Unresolved(u64),
    Schedule(String),
    Retention(Ended),
    /// The counters of keys changed.
    KvHistory,
    /// A lease of the etcd API. `None`: it was deleted.
    KvLease(i64, Option<KvLeaseRow>),
    Nothing,
}

/// An entry of the table `Retention`: a job, or an ended task without a job.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Ended {
    pub(crate) class: RetentionClass,
    /// The group of users that it belongs to. Empty: the shared one.
    pub(crate) owner: Vec<u8>,
    pub(crate) ended_ms: u64,
    pub(crate) sequence: u64,
    /// Whether it was added. Otherwise it was removed.
    pub(crate) present: bool,
}
