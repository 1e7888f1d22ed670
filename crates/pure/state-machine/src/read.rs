//! Decodes rows, for commands and views.

use protobuf::Message;
use raftgrid_proto::v1::{
    ArchiveRow, ArrayChunkRow, ArtifactRow, AssignmentRow, CheckpointsRow, ContributionRow,
    GroupInfo, GroupRow, JobRow, KeptRoundRow, KvLeaseRow, KvRow, KvStateRow, LogPieceRow,
    MemberRow, MetaRow, NameRow, NodeRow, QueueRow, RequestRow, RoundRow, ScheduleRow, SecretRow,
    ShardAssignment, TaskRow, TaskStatus, TokenRow, UsageRow,
};

use crate::keys;
use crate::rows::{Rows, RowsError, Table};

/// Decodes a row. An error means that the row is corrupt and the replica must stop.
pub(crate) fn decode<M: Message>(table: Table, bytes: &[u8]) -> Result<M, RowsError> {
    M::parse_from_bytes(bytes)
        .map_err(|cause| RowsError(format!("a row of {table:?} does not decode: {cause}")))
}

fn row<M: Message>(rows: &dyn Rows, table: Table, key: &[u8]) -> Result<Option<M>, RowsError> {
    rows.get_ref(table, key)?.map(|bytes| decode(table, &bytes)).transpose()
}

fn sequence(rows: &dyn Rows, table: Table, key: &[u8]) -> Result<Option<u64>, RowsError> {
    let Some(value) = rows.get_ref(table, key)? else { return Ok(None) };
    match keys::last_number(&value) {
        Some(number) => Ok(Some(number)),
        None => Err(RowsError(format!("a row of {table:?} is not a number"))),
    }
}

/// Decodes the rows of a range, in order, until `visit` returns false.
pub(crate) fn each<M: Message>(
    rows: &dyn Rows,
    table: Table,
    from: &[u8],
    to: &[u8],
    mut visit: impl FnMut(M) -> bool,
) -> Result<(), RowsError> {
    let mut failed = None;
    rows.scan(table, from, to, &mut |_, value| match decode(table, value) {
        Ok(row) => visit(row),
        Err(error) => {
            failed = Some(error);
            false
        }
    })?;
    failed.map_or(Ok(()), Err)
}

/// Returns the last piece of an attempt's log that begins before `offset`.
pub(crate) fn log_piece_before(
    rows: &dyn Rows,
    task: &TaskRow,
    attempt: u32,
    offset: u64,
) -> Result<Option<LogPieceRow>, RowsError> {
    let key = |offset| keys::log_piece(task, attempt, offset);
    let mut found = None;
    rows.scan_back(Table::LogPiece, &key(0), &key(offset), &mut |_, value| {
        found = Some(decode(Table::LogPiece, value));
        false
    })?;
    found.transpose()
}

pub(crate) fn checkpoints(
    rows: &dyn Rows,
    owner: &str,
) -> Result<Option<CheckpointsRow>, RowsError> {
    row(rows, Table::Checkpoints, owner.as_bytes())
}

/// Returns the row of the task's checkpoint folder, if it has one.
pub(crate) fn checkpoints_of_task(
    rows: &dyn Rows,
    task: &TaskRow,
) -> Result<Option<CheckpointsRow>, RowsError> {
    if !task.get_task().get_spec().has_checkpoints() {
        return Ok(None);
    }
    checkpoints(rows, raftgrid_proto::checkpoints::owner(task.get_task(), task.has_gang()))
}

/// Returns the row of the checkpoint folder of a gang, or of a job with one task.
pub(crate) fn checkpoints_of_job(
    rows: &dyn Rows,
    job: &JobRow,
) -> Result<Option<CheckpointsRow>, RowsError> {
    let job = job.get_job();
    if job.task_ids.is_empty() || !job.get_spec().get_task().has_checkpoints() {
        return Ok(None);
    }
    checkpoints(rows, &job.job_id)
}

/// Clock and counters. A new state has cluster version 1 and counts from 1.
pub(crate) fn meta(rows: &dyn Rows) -> Result<MetaRow, RowsError> {
    Ok(row(rows, Table::Meta, keys::ONLY)?.unwrap_or_else(|| MetaRow {
        cluster_version: 1,
        next_task_sequence: 1,
        next_job_sequence: 1,
        ..MetaRow::default()
    }))
}

pub(crate) fn task(rows: &dyn Rows, task_sequence: u64) -> Result<Option<TaskRow>, RowsError> {
    row(rows, Table::Task, &keys::number(task_sequence))
}

pub(crate) fn task_sequence(rows: &dyn Rows, task_id: &str) -> Result<Option<u64>, RowsError> {
    sequence(rows, Table::TaskById, task_id.as_bytes())
}

pub(crate) fn task_by_id(rows: &dyn Rows, task_id: &str) -> Result<Option<TaskRow>, RowsError> {
    let Some(number) = task_sequence(rows, task_id)? else { return Ok(None) };
    match task(rows, number)? {
        Some(row) => Ok(Some(row)),
        None => Err(RowsError(format!("task {number} is in the index of ids only"))),
    }
}

/// Tasks in an index.
fn tasks_of(rows: &dyn Rows, table: Table, prefix: &[u8]) -> Result<Vec<TaskRow>, RowsError> {
    let mut numbers = Vec::new();
    rows.scan(table, prefix, &keys::after_prefix(prefix), &mut |key, _| {
        numbers.extend(keys::last_number(key));
        true
    })?;
    let mut list = Vec::with_capacity(numbers.len());
    for number in numbers {
        list.push(
            task(rows, number)?
                .ok_or_else(|| RowsError(format!("task {number} is in {table:?} only")))?,
        );
    }
    Ok(list)
}

/// Tasks with an open lease on this node.
pub(crate) fn tasks_of_node(rows: &dyn Rows, node_id: &str) -> Result<Vec<TaskRow>, RowsError> {
    tasks_of(rows, Table::TaskByNode, &keys::node_tasks(node_id))
}

pub(crate) fn tasks_of_status(
    rows: &dyn Rows,
    status: TaskStatus,
) -> Result<Vec<TaskRow>, RowsError> {
    tasks_of(rows, Table::TaskByStatus, &keys::task_status(status))
}

pub(crate) fn tasks_of_job(rows: &dyn Rows, job_sequence: u64) -> Result<Vec<TaskRow>, RowsError> {
    tasks_of(rows, Table::TaskByJob, &keys::number(job_sequence))
}

pub(crate) fn node(rows: &dyn Rows, node_id: &str) -> Result<Option<NodeRow>, RowsError> {
    row(rows, Table::Node, &keys::node(node_id))
}

pub(crate) fn queue(rows: &dyn Rows, name: &str) -> Result<Option<QueueRow>, RowsError> {
    row(rows, Table::Queue, &keys::queue(name))
}

pub(crate) fn job(rows: &dyn Rows, job_sequence: u64) -> Result<Option<JobRow>, RowsError> {
    row(rows, Table::Job, &keys::number(job_sequence))
}

/// The job with this id, unless it is being deleted.
pub(crate) fn job_by_id(rows: &dyn Rows, job_id: &str) -> Result<Option<JobRow>, RowsError> {
    Ok(job_of_name(rows, job_id)?.filter(|row| !row.deleting))
}

/// The job that has this id, even if it is being deleted.
pub(crate) fn job_of_name(rows: &dyn Rows, job_id: &str) -> Result<Option<JobRow>, RowsError> {
    match sequence(rows, Table::JobById, job_id.as_bytes())? {
        Some(number) => job(rows, number),
        None => Ok(None),
    }
}

pub(crate) fn kept_round(
    rows: &dyn Rows,
    job_sequence: u64,
    round: u64,
) -> Result<Option<KeptRoundRow>, RowsError> {
    row(rows, Table::KeptRound, &keys::pair(job_sequence, round))
}

pub(crate) fn archive(rows: &dyn Rows, job_sequence: u64) -> Result<Option<ArchiveRow>, RowsError> {
    row(rows, Table::Archive, &keys::number(job_sequence))
}

/// The kept round at which a job begins, unless that is round 0.
pub(crate) fn origin(rows: &dyn Rows, job: &JobRow) -> Result<Option<KeptRoundRow>, RowsError> {
    match job.get_job().first_round {
        0 => Ok(None),
        round => kept_round(rows, job.sequence, round),
    }
}

pub(crate) fn array_chunk(
    rows: &dyn Rows,
    job_sequence: u64,
    chunk: u64,
) -> Result<Option<ArrayChunkRow>, RowsError> {
    row(rows, Table::ArrayChunk, &keys::pair(job_sequence, chunk))
}

/// Elements of an array that haven't ended, in the order in which they became tasks.
pub(crate) fn open_elements(rows: &dyn Rows, job_sequence: u64) -> Result<Vec<TaskRow>, RowsError> {
    tasks_of(rows, Table::OpenElement, &keys::number(job_sequence))
}

pub(crate) fn schedule(
    rows: &dyn Rows,
    schedule_id: &str,
) -> Result<Option<ScheduleRow>, RowsError> {
    row(rows, Table::Schedule, schedule_id.as_bytes())
}

pub(crate) fn round(
    rows: &dyn Rows,
    job_sequence: u64,
    round: u64,
) -> Result<Option<RoundRow>, RowsError> {
    row(rows, Table::Round, &keys::pair(job_sequence, round))
}

pub(crate) fn assignment(
    rows: &dyn Rows,
    job_sequence: u64,
    round: u64,
    attempt: &ShardAssignment,
) -> Result<Option<AssignmentRow>, RowsError> {
    row(rows, Table::Assignment, &keys::assignment(job_sequence, round, attempt))
}

/// The assignments of a round, the oldest first.
pub(crate) fn assignments(
    rows: &dyn Rows,
    job_sequence: u64,
    round: u64,
) -> Result<Vec<AssignmentRow>, RowsError> {
    assignments_with_prefix(rows, &keys::pair(job_sequence, round))
}

pub(crate) fn assignments_with_prefix(
    rows: &dyn Rows,
    prefix: &[u8],
) -> Result<Vec<AssignmentRow>, RowsError> {
    let mut list: Vec<AssignmentRow> = Vec::new();
    each(rows, Table::Assignment, prefix, &keys::after_prefix(prefix), |row: AssignmentRow| {
        list.push(row);
        true
    })?;
    list.sort_by_key(|held| held.place);
    Ok(list)
}

pub(crate) fn contribution(
    rows: &dyn Rows,
    job_sequence: u64,
    round: u64,
    shard: u32,
) -> Result<Option<ContributionRow>, RowsError> {
    row(rows, Table::Contribution, &keys::contribution(job_sequence, round, shard))
}

/// Contribution rows of a round, in shard order. A row with an empty digest has only refused
/// results.
pub(crate) fn contributions(
    rows: &dyn Rows,
    job_sequence: u64,
    round: u64,
) -> Result<Vec<ContributionRow>, RowsError> {
    let prefix = keys::pair(job_sequence, round);
    let mut list = Vec::new();
    each(rows, Table::Contribution, &prefix, &keys::after_prefix(&prefix), |row| {
        list.push(row);
        true
    })?;
    Ok(list)
}

pub(crate) fn artifact(
    rows: &dyn Rows,
    artifact_id: u64,
) -> Result<Option<ArtifactRow>, RowsError> {
    row(rows, Table::Artifact, &keys::number(artifact_id))
}

pub(crate) fn artifact_by_name(
    rows: &dyn Rows,
    name: &str,
) -> Result<Option<ArtifactRow>, RowsError> {
    match sequence(rows, Table::ArtifactByName, name.as_bytes())? {
        Some(number) => artifact(rows, number),
        None => Ok(None),
    }
}

/// A name of artifacts, with its versions.
pub(crate) fn name(rows: &dyn Rows, name: &str) -> Result<Option<NameRow>, RowsError> {
    row(rows, Table::Name, name.as_bytes())
}

/// What the artifacts of a principal or on a replica take. `key` is a key of `Usage`.
pub(crate) fn usage(rows: &dyn Rows, key: &[u8]) -> Result<UsageRow, RowsError> {
    Ok(row(rows, Table::Usage, key)?.unwrap_or_default())
}

pub(crate) fn kv(rows: &dyn Rows, key: &[u8]) -> Result<Option<KvRow>, RowsError> {
    row(rows, Table::Kv, key)
}

/// An older version of a key.
pub(crate) fn kv_old(
    rows: &dyn Rows,
    key: &[u8],
    revision: u64,
) -> Result<Option<KvRow>, RowsError> {
    row(rows, Table::KvOld, &keys::kv_old(key, revision))
}

/// The counters of the keys. As in etcd, a new store has revision 1.
pub(crate) fn kv_state(rows: &dyn Rows) -> Result<KvStateRow, RowsError> {
    Ok(row(rows, Table::KvState, keys::ONLY)?
        .unwrap_or_else(|| KvStateRow { revision: 1, ..KvStateRow::default() }))
}

pub(crate) fn kv_lease(rows: &dyn Rows, lease: i64) -> Result<Option<KvLeaseRow>, RowsError> {
    row(rows, Table::KvLease, &keys::kv_lease(lease))
}

/// Keys that are deleted when this job ends, at most `most` of them.
pub(crate) fn kv_of_job(
    rows: &dyn Rows,
    job_sequence: u64,
    most: usize,
) -> Result<Vec<Vec<u8>>, RowsError> {
    kv_owned(rows, Table::KvByJob, &keys::number(job_sequence), most)
}

/// Keys that are deleted when this lease ends, at most `most` of them.
pub(crate) fn kv_of_lease(
    rows: &dyn Rows,
    lease: i64,
    most: usize,
) -> Result<Vec<Vec<u8>>, RowsError> {
    kv_owned(rows, Table::KvByLease, &keys::kv_lease(lease), most)
}

fn kv_owned(
    rows: &dyn Rows,
    table: Table,
    owner: &[u8],
    most: usize,
) -> Result<Vec<Vec<u8>>, RowsError> {
    let mut found = Vec::new();
    rows.scan(table, owner, &keys::after_prefix(owner), &mut |key, _| {
        found.push(key.get(owner.len()..).unwrap_or_default().to_vec());
        found.len() < most
    })?;
    Ok(found)
}

pub(crate) fn request(rows: &dyn Rows, key: &[u8]) -> Result<Option<RequestRow>, RowsError> {
    row(rows, Table::Request, key)
}

pub(crate) fn member(rows: &dyn Rows, node_id: u64) -> Result<Option<MemberRow>, RowsError> {
    row(rows, Table::Member, &keys::number(node_id))
}

/// All replicas by id, including removed ones.
pub(crate) fn members_with_removed(rows: &dyn Rows) -> Result<Vec<MemberRow>, RowsError> {
    let mut list = Vec::new();
    each(rows, Table::Member, &[], &[], |row| {
        list.push(row);
        true
    })?;
    Ok(list)
}

/// Replicas by id, without removed ones.
pub(crate) fn members(rows: &dyn Rows) -> Result<Vec<MemberRow>, RowsError> {
    let mut list = members_with_removed(rows)?;
    list.retain(|row| !row.removed);
    Ok(list)
}

pub(crate) fn token(rows: &dyn Rows, token_id: &str) -> Result<Option<TokenRow>, RowsError> {
    row(rows, Table::Token, token_id.as_bytes())
}

pub(crate) fn token_of_node(rows: &dyn Rows, node_id: &str) -> Result<Option<TokenRow>, RowsError> {
    rows.get(Table::TokenByNode, node_id.as_bytes())?
        .map_or(Ok(None), |token_id| row(rows, Table::Token, &token_id))
}

pub(crate) fn secret(
    rows: &dyn Rows,
    group: &str,
    name: &str,
) -> Result<Option<SecretRow>, RowsError> {
    row(rows, Table::Secret, &keys::secret(group, name))
}

/// A group without a row has no quota and uses nothing.
pub(crate) fn group(rows: &dyn Rows, group: &str) -> Result<GroupInfo, RowsError> {
    let found: Option<GroupRow> = row(rows, Table::Group, group.as_bytes())?;
    Ok(GroupInfo { group: group.to_owned(), ..found.unwrap_or_default().take_group() })
}
