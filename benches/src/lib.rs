//! Helpers for the benchmarks of storage and replication. docs/reference/benchmarks.md describes
//! how to repeat each measurement.

pub mod figures;
pub mod group;

use std::fs::File;
use std::io::Write;
use std::path::Path;
use std::time::Instant;

use bytes::Bytes;
use raftgrid_proto::v1::{Command, Command_oneof_kind, SubmitTask};
use raftgrid_raft_driver::{Entry, EntryKind, NodeId};
use raftgrid_state_machine::encode_batch;
use raftgrid_store::{BootMode, Booted, Store};
use raftgrid_store_rocks::RocksDisk;

/// Creates a store in the empty directory `dir`.
pub fn bootstrapped(dir: &Path, node: NodeId, bootstrap_members: &[NodeId]) -> Booted<RocksDisk> {
    let mode = BootMode::Bootstrap {
        cluster_id: "bench".to_owned(),
        node_id: node,
        bootstrap_members: bootstrap_members.to_vec(),
    };
    Store::open(RocksDisk::new(), dir, mode).expect("a store can be created in an empty directory")
}

/// Returns an encoded command batch that submits one task with `bytes` bytes of data.
pub fn submit(bytes: usize) -> Vec<u8> {
    let task = SubmitTask {
        task_type: "bench".to_owned(),
        task_data: vec![b'x'; bytes],
        ..Default::default()
    };
    let mut command = Command::new();
    command.kind = Some(Command_oneof_kind::submit_task(task));
    encode_batch(1_700_000_000_000, vec![command])
}

/// Returns a normal log entry with `bytes` bytes of data.
pub fn entry(index: u64, bytes: usize) -> Entry {
    let data = Bytes::from(vec![b'x'; bytes]);
    Entry { index, term: 1, kind: EntryKind::Normal, data, context: Bytes::new() }
}

/// Appends `bytes` bytes to a file in `dir` and syncs it, `count` times. Returns the duration of
/// each in microseconds. The space is allocated in advance, as write-ahead logs do.
pub fn raw_fsync(dir: &Path, bytes: usize, count: usize) -> Vec<f64> {
    let path = dir.join("raw-fsync");
    let mut file = File::create(&path).expect("a file can be created");
    let room = (bytes * count) as u64;
    rustix::fs::fallocate(&file, rustix::fs::FallocateFlags::KEEP_SIZE, 0, room)
        .expect("there is enough disk space");
    let data = vec![b'x'; bytes];
    let mut took = Vec::with_capacity(count);
    for _ in 0..count {
        let start = Instant::now();
        file.write_all(&data).expect("there is enough disk space");
        file.sync_data().expect("the file can be synced");
        took.push(start.elapsed().as_secs_f64() * 1e6);
    }
    std::fs::remove_file(&path).expect("the file exists");
    took
}
