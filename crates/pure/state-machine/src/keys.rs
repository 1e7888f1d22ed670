//! Keys of the rows. Numbers are big-endian, so that they sort correctly. The keys are on disk, so
//! their layout never changes.

use raftgrid_proto::groups::{SHARED, group_of};
use raftgrid_proto::v1::{RetentionClass, ShardAssignment, TaskRow, TaskStatus};

/// The key in tables with one row.
pub const ONLY: &[u8] = &[0];

/// A number as a key.
pub fn number(value: u64) -> Vec<u8> {
    value.to_be_bytes().to_vec()
}

/// The number at the end of a key, or a value that is a number. `None` if the bytes are too short.
pub fn last_number(bytes: &[u8]) -> Option<u64> {
    let tail: [u8; 8] = bytes.get(bytes.len().checked_sub(8)?..)?.try_into().ok()?;
    Some(u64::from_be_bytes(tail))
}

/// The number at the start of a key. `None` if the bytes are too short.
pub fn first_number(bytes: &[u8]) -> Option<u64> {
    bytes.get(..8).and_then(last_number)
}

/// Two numbers as a key.
pub fn pair(first: u64, second: u64) -> Vec<u8> {
    [first.to_be_bytes(), second.to_be_bytes()].concat()
}

/// The number under which a task has its logs. A resume gives the task a new sequence, but the
/// logs stay where they are.
pub fn log_sequence(task: &TaskRow) -> u64 {
    if task.log_sequence == 0 { task.sequence } else { task.log_sequence }
}

/// Key in `ChunkByDigest`. Users share no chunks, so none can store wrong bytes for another.
pub(crate) fn chunk(blake3: &[u8], is_private: bool, principal: &str) -> Vec<u8> {
    [blake3, &[u8::from(is_private)], principal.as_bytes()].concat()
}

/// Begins the keys of a holder in `Hold`.
pub(crate) fn holds_of(holder: &str) -> Vec<u8> {
    [holder.as_bytes(), &[0]].concat()
}

/// Key in `LogPiece`.
pub fn log_piece(task: &TaskRow, attempt: u32, offset: u64) -> Vec<u8> {
    [pair(log_sequence(task), attempt.into()), number(offset)].concat()
}

/// Key in `TaskByStatus`.
pub fn task_by_status(status: TaskStatus, sequence: u64) -> Vec<u8> {
    let mut key = task_status(status);
    key.extend_from_slice(&sequence.to_be_bytes());
    key
}

/// Prefix of the tasks with this status in `TaskByStatus`.
pub fn task_status(status: TaskStatus) -> Vec<u8> {
    let code: u8 = match status {
        TaskStatus::PENDING => 0,
        TaskStatus::ASSIGNED => 1,
        TaskStatus::RUNNING => 2,
        TaskStatus::COMPLETED => 3,
        TaskStatus::FAILED => 4,
    };
    vec![code]
}

/// Key in `Node`.
pub fn node(node_id: &str) -> Vec<u8> {
    node_id.as_bytes().to_vec()
}

/// Key in `GpuFault`. A UUID names a card in any node, and a number only in its own.
pub fn gpu(node_id: &str, gpu_id: &str) -> Vec<u8> {
    let key = if gpu_id.starts_with("GPU-") { gpu_id } else { &format!("{node_id}/{gpu_id}") };
    key.as_bytes().to_vec()
}

/// Prefix of a node's tasks in `TaskByNode`. It begins with the length of the id, so that no prefix
/// begins with another one.
pub fn node_tasks(node_id: &str) -> Vec<u8> {
    let mut key = (node_id.len() as u16).to_be_bytes().to_vec();
    key.extend_from_slice(node_id.as_bytes());
    key
}

/// Key in `TaskByNode`.
pub fn task_by_node(node_id: &str, sequence: u64) -> Vec<u8> {
    let mut key = node_tasks(node_id);
    key.extend_from_slice(&sequence.to_be_bytes());
    key
}

/// Key in `Queue`.
pub fn queue(name: &str) -> Vec<u8> {
    name.as_bytes().to_vec()
}

/// Key in `TaskByQueue`.
pub fn task_by_queue(name: &str, sequence: u64) -> Vec<u8> {
    task_by_node(name, sequence)
}

/// Prefix of a queue's tasks in `TaskByQueue`.
pub fn queue_tasks(name: &str) -> Vec<u8> {
    node_tasks(name)
}

/// Prefix of a round's assignments with this lease epoch in `Assignment`.
pub fn epoch_assignments(job_sequence: u64, round: u64, epoch: u64) -> Vec<u8> {
    [job_sequence, round, epoch].map(u64::to_be_bytes).concat()
}

/// Key in `Assignment`. It has the task id because the members of a gang share their epoch.
pub fn assignment(job_sequence: u64, round: u64, lease: &ShardAssignment) -> Vec<u8> {
    let prefix = epoch_assignments(job_sequence, round, lease.epoch);
    [prefix.as_slice(), &lease.shard.to_be_bytes(), lease.task_id.as_bytes()].concat()
}

/// Key in `Contribution`.
pub fn contribution(job_sequence: u64, round: u64, shard: u32) -> Vec<u8> {
    [job_sequence.to_be_bytes().as_slice(), &round.to_be_bytes(), &shard.to_be_bytes()].concat()
}

/// Key in `Request`.
pub fn request(principal: &str, request_id: &str) -> Vec<u8> {
    let mut key = (principal.len() as u32).to_be_bytes().to_vec();
    key.extend_from_slice(principal.as_bytes());
    key.extend_from_slice(request_id.as_bytes());
    key
}

/// Key of a principal in `Usage`.
pub fn usage_of_principal(principal: &str) -> Vec<u8> {
    [b"p", principal.as_bytes()].concat()
}

/// Key of a replica in `Usage`.
pub fn usage_of_node(node_id: u64) -> Vec<u8> {
    [b"r".as_slice(), &node_id.to_be_bytes()].concat()
}

/// Key in `KvByJob`.
pub fn kv_by_job(job_sequence: u64, key: &[u8]) -> Vec<u8> {
    [&job_sequence.to_be_bytes(), key].concat()
}

/// Key in `KvLease`.
pub fn kv_lease(lease: i64) -> Vec<u8> {
    lease.to_be_bytes().to_vec()
}

/// Key in `KvByLease`.
pub fn kv_by_lease(lease: i64, key: &[u8]) -> Vec<u8> {
    [&lease.to_be_bytes(), key].concat()
}

/// Key in `KvEvent`.
pub fn kv_event(revision: u64, order: u32) -> Vec<u8> {
    [&revision.to_be_bytes()[..], &order.to_be_bytes()].concat()
}

/// Key in `KvOld`.
pub fn kv_old(key: &[u8], revision: u64) -> Vec<u8> {
    let mut bytes = kv_old_versions(key);
    bytes.extend_from_slice(&revision.to_be_bytes());
    bytes
}

/// Prefix of a key's versions in `KvOld`. No prefix begins with another one, and they sort as the
/// keys do: 0 is followed by 255 in the key, and by 1 at its end.
pub fn kv_old_versions(key: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(key.len() + 10);
    for byte in key {
        bytes.push(*byte);
        if *byte == 0 {
            bytes.push(u8::MAX);
        }
    }
    bytes.extend_from_slice(&[0, 1]);
    bytes
}

/// Key in `Retention` of a job or task of `principal`. It ends with the name of the principal's
/// group, unless that is the shared one.
pub fn retention_of(
    principal: &str,
    class: RetentionClass,
    ended_ms: u64,
    sequence: u64,
) -> Vec<u8> {
    let owner = Some(group_of(principal)).filter(|owner| *owner != SHARED).unwrap_or_default();
    [retention(class, ended_ms, sequence).as_slice(), owner.as_bytes()].concat()
}

/// Start of a key in `Retention`.
pub fn retention(class: RetentionClass, ended_ms: u64, sequence: u64) -> Vec<u8> {
    let mut key = vec![class as u8];
    key.extend_from_slice(&pair(ended_ms, sequence));
    key
}

/// The first key after all keys with this prefix, or empty (the end of the table) if there is none.
pub fn after_prefix(prefix: &[u8]) -> Vec<u8> {
    let mut end = prefix.to_vec();
    while let Some(last) = end.pop() {
        if last < u8::MAX {
            end.push(last + 1);
            break;
        }
    }
    end
}

pub(crate) fn secret(group: &str, name: &str) -> Vec<u8> {
    format!("{group}/{name}").into_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn old_versions_sort_by_key_and_revision() {
        let keys: [&[u8]; 7] = [b"", b"\0", b"\0\0", b"\0\x01", b"a", b"a\0", b"ab"];
        let all: Vec<_> =
            keys.iter().flat_map(|key| [1, 2, 300].map(|revision| kv_old(key, revision))).collect();
        assert!(all.is_sorted(), "{all:?}");
        for (at, key) in keys.iter().enumerate() {
            let own = all.iter().filter(|row| row.starts_with(&kv_old_versions(key))).count();
            assert_eq!(own, 3, "{at}");
        }
    }
}
