//! Tables of the replicated state: rows of bytes, sorted by key. The caller stores them.

use std::borrow::Cow;
use std::collections::BTreeMap;

use raftgrid_base::rows::{Direction, StoredRows};
pub use raftgrid_base::rows::{RowsError, Visit};

use crate::keys;

/// A table of the replicated state. Its number is on disk and in the digest, so it never changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(u8)]
pub enum Table {
    /// One row: `MetaRow`.
    Meta = 1,
    /// By task sequence: `TaskRow`.
    Task = 2,
    /// Task id → sequence.
    TaskById = 3,
    /// (status, sequence) → nothing.
    TaskByStatus = 4,
    /// (node id, sequence) → nothing; only tasks with an open lease.
    TaskByNode = 5,
    /// (job sequence, task sequence) → nothing.
    TaskByJob = 6,
    /// By node id: `NodeRow`.
    Node = 7,
    /// By job sequence: `JobRow`.
    Job = 8,
    /// Job id → sequence.
    JobById = 9,
    /// (job sequence, round): `RoundRow`.
    Round = 10,
    /// (job sequence, round, shard): `ContributionRow`.
    Contribution = 11,
    /// By artifact id: `ArtifactRow`.
    Artifact = 12,
    /// Name → artifact id of its newest version.
    ArtifactByName = 13,
    /// (principal, request id): `RequestRow`.
    Request = 14,
    /// Position → key in `Request`.
    RequestByAge = 15,
    /// By replica id: `MemberRow`.
    Member = 16,
    /// One row: the digest of all other tables, 32 bytes.
    Digest = 17,
    /// By name: `QueueRow`.
    Queue = 18,
    /// (queue, task sequence) → nothing; only tasks in a queue.
    TaskByQueue = 19,
    /// (task sequence, sequence of a task that waits for it) → condition, one byte. (0, task
    /// sequence) → nothing: an ended task that other tasks still wait for, because there were too
    /// many for one command.
    Dependent = 20,
    /// (job sequence, task sequence) → nothing; only elements of arrays that haven't ended.
    OpenElement = 21,
    /// (job sequence, chunk): `ArrayChunkRow`.
    ArrayChunk = 22,
    /// By schedule id: `ScheduleRow`.
    Schedule = 23,
    /// By key: `KvRow`, the current version.
    Kv = 24,
    /// (job sequence, key) → nothing; only keys that are deleted when the job ends.
    KvByJob = 25,
    /// One row: `KvStateRow`.
    KvState = 26,
    /// By name of artifacts: `NameRow`.
    Name = 27,
    /// `p` and a principal, or `r` and a replica id: `UsageRow`.
    Usage = 28,
    /// (job sequence, round): `CurvePointRow`.
    CurvePoint = 30,
    /// (`RetentionClass`, time of the end, sequence, group of users) → nothing. All jobs, and ended
    /// tasks without a job.
    Retention = 31,
    /// (job sequence, artifact id) → nothing. Artifacts that are deleted with their job.
    ArtifactByJob = 32,
    /// (artifact id, reference) → nothing. Lists the jobs, tasks and schedules that name an
    /// artifact in their spec.
    ArtifactReference = 33,
    /// (key, revision): `KvRow`, older versions.
    KvOld = 34,
    /// (revision, number of the change in it): `KvEventRow`.
    KvEvent = 35,
    /// By lease: `KvLeaseRow`.
    KvLease = 36,
    /// (lease, key) → nothing; only current versions.
    KvByLease = 37,
    /// (job sequence, round, lease epoch, shard, task id): `AssignmentRow`.
    Assignment = 38,
    /// By token id: `TokenRow`.
    Token = 39,
    /// Node id → id of its token.
    TokenByNode = 40,
    /// By name: `GroupRow`.
    Group = 41,
    /// Task sequence → the number of a table, one byte, and a key in it. The deletion of the task
    /// continues to look for its outputs there.
    RemovalCursor = 42,
    /// (job sequence, round): `KeptRoundRow`.
    KeptRound = 43,
    /// By `GROUP/NAME`: `SecretRow`.
    Secret = 44,
    /// (day, group): `GroupUsage`.
    Accounting = 45,
    /// (job sequence, task sequence or 0 for elections, place in a ring): `JobFailure`.
    Failure = 46,
    /// By job sequence: `ArchiveRow`.
    Archive = 47,
    /// (job sequence, round): `LedgerRound`, until an artifact has it.
    ArchivedRound = 48,
    /// By the id of a task or a gang: `CheckpointsRow`.
    Checkpoints = 49,
    /// (`keys::log_sequence`, attempt, offset): `LogPieceRow`.
    LogPiece = 50,
    /// `keys::chunk` → the id of the chunk with these bytes.
    ChunkByDigest = 51,
    /// (holder, chunk id) → nothing.
    Hold = 52,
    /// `keys::gpu` → the fault of that card, as text. It outlives the row of its node.
    GpuFault = 53,
}

/// All tables, by number.
pub const TABLES: [Table; 52] = [
    Table::Meta,
    Table::Task,
    Table::TaskById,
    Table::TaskByStatus,
    Table::TaskByNode,
    Table::TaskByJob,
    Table::Node,
    Table::Job,
    Table::JobById,
    Table::Round,
    Table::Contribution,
    Table::Artifact,
    Table::ArtifactByName,
    Table::Request,
    Table::RequestByAge,
    Table::Member,
    Table::Digest,
    Table::Queue,
    Table::TaskByQueue,
    Table::Dependent,
    Table::OpenElement,
    Table::ArrayChunk,
    Table::Schedule,
    Table::Kv,
    Table::KvByJob,
    Table::KvState,
    Table::Name,
    Table::Usage,
    Table::CurvePoint,
    Table::Retention,
    Table::ArtifactByJob,
    Table::ArtifactReference,
    Table::KvOld,
    Table::KvEvent,
    Table::KvLease,
    Table::KvByLease,
    Table::Assignment,
    Table::Token,
    Table::TokenByNode,
    Table::Group,
    Table::RemovalCursor,
    Table::KeptRound,
    Table::Secret,
    Table::Accounting,
    Table::Failure,
    Table::Archive,
    Table::ArchivedRound,
    Table::Checkpoints,
    Table::LogPiece,
    Table::ChunkByDigest,
    Table::Hold,
    Table::GpuFault,
];

impl From<Table> for u8 {
    fn from(table: Table) -> u8 {
        table as u8
    }
}

/// Reads the rows of one applied position.
pub trait Rows {
    /// Returns the value of the row, or `None` if it doesn't exist.
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Vec<u8>>, RowsError>;
    /// Like `get`, but doesn't copy a row that is in memory.
    fn get_ref(&self, table: Table, key: &[u8]) -> Result<Option<Cow<'_, [u8]>>, RowsError> {
        Ok(self.get(table, key)?.map(Cow::Owned))
    }
    /// Like `get` for each key. A database looks up many rows at once much faster.
    fn get_many(&self, table: Table, keys: &[Vec<u8>]) -> Result<Vec<Option<Vec<u8>>>, RowsError> {
        keys.iter().map(|key| self.get(table, key)).collect()
    }
    /// Calls `visit` with the rows of `from..to`, sorted by key, until it returns false. An empty
    /// `to` is the end of the table.
    fn scan(&self, table: Table, from: &[u8], to: &[u8], visit: Visit<'_>)
    -> Result<(), RowsError>;
    /// Like `scan`, in reverse order.
    fn scan_back(
        &self,
        table: Table,
        from: &[u8],
        to: &[u8],
        visit: Visit<'_>,
    ) -> Result<(), RowsError>;
    /// Tells a cache that the row doesn't exist. The caller knows, because its key has a new
    /// number.
    fn note_absent(&self, _table: Table, _key: &[u8]) {}
}

impl<R: StoredRows> Rows for R {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Vec<u8>>, RowsError> {
        Ok(self.get_ref(table, key)?.map(Cow::into_owned))
    }

    fn get_ref(&self, table: Table, key: &[u8]) -> Result<Option<Cow<'_, [u8]>>, RowsError> {
        // Each range and each watch reads this row.
        if table == Table::KvState && key == keys::ONLY {
            return self.hot_row(table.into(), key);
        }
        self.row(table.into(), key)
    }

    fn get_many(&self, table: Table, keys: &[Vec<u8>]) -> Result<Vec<Option<Vec<u8>>>, RowsError> {
        self.rows(table.into(), keys)
    }

    fn scan(
        &self,
        table: Table,
        from: &[u8],
        to: &[u8],
        visit: Visit<'_>,
    ) -> Result<(), RowsError> {
        self.visit(table.into(), (from, to), Direction::Up, visit)
    }

    fn scan_back(
        &self,
        table: Table,
        from: &[u8],
        to: &[u8],
        visit: Visit<'_>,
    ) -> Result<(), RowsError> {
        self.visit(table.into(), (from, to), Direction::Down, visit)
    }
}

/// One row's new value, or its deletion.
pub type Change = raftgrid_base::rows::Change<Table>;

/// Tables in memory, for tests and tools.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MemRows {
    rows: BTreeMap<(Table, Vec<u8>), Vec<u8>>,
}

impl MemRows {
    /// Applies the changes.
    pub fn write(&mut self, changes: &[Change]) {
        for change in changes {
            let key = (change.table, change.key.clone());
            match &change.value {
                Some(value) => self.rows.insert(key, value.clone()),
                None => self.rows.remove(&key),
            };
        }
    }

    /// All rows, sorted by (table, key).
    pub fn iter(&self) -> impl Iterator<Item = (Table, &[u8], &[u8])> {
        self.rows.iter().map(|((table, key), value)| (*table, key.as_slice(), value.as_slice()))
    }
}

impl Rows for MemRows {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Vec<u8>>, RowsError> {
        Ok(self.rows.get(&(table, key.to_vec())).cloned())
    }

    fn scan(
        &self,
        table: Table,
        from: &[u8],
        to: &[u8],
        visit: Visit<'_>,
    ) -> Result<(), RowsError> {
        for ((row_table, key), value) in self.rows.range((table, from.to_vec())..) {
            if *row_table != table || (!to.is_empty() && key.as_slice() >= to) || !visit(key, value)
            {
                break;
            }
        }
        Ok(())
    }

    fn scan_back(
        &self,
        table: Table,
        from: &[u8],
        to: &[u8],
        visit: Visit<'_>,
    ) -> Result<(), RowsError> {
        use std::ops::Bound::{Excluded, Included, Unbounded};
        let low = Included((table, from.to_vec()));
        let high = if to.is_empty() { Unbounded } else { Excluded((table, to.to_vec())) };
        for ((row_table, key), value) in self.rows.range((low, high)).rev() {
            if *row_table > table {
                continue;
            }
            if !visit(key, value) {
                break;
            }
        }
        Ok(())
    }
}
