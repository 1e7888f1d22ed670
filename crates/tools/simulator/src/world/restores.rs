//! Restores the cluster from a backup, while the workers and their trainers stay up. The clients
//! end with the old cluster. Every job of the backup must still give its expected result.

use std::collections::BTreeMap;
use std::path::Path;

use raftgrid_os::clock::Clock;
use raftgrid_raft_driver::{Index, Term};
use raftgrid_recovery::{Restoration, RestoreFile, new_cluster_id, restore};
use raftgrid_store::{Disk, Store, StoreError};

use super::event::Event;
use super::{CLUSTER, World};
use crate::calls::Caller;
use crate::disk::{Crash, SimDisk};
use crate::node::{DATA, ReplicaMachine};

/// Bits of a log position that number the commands of one entry.
const COMMAND_BITS: u32 = 16;

/// The files of a snapshot, with their names.
type Files = Vec<(String, Vec<u8>)>;

pub(super) struct Backup {
    files: Files,
    applied: (Index, Term),
    /// A copy of each replica's disk, for its fragments.
    disks: BTreeMap<u64, SimDisk>,
}

impl World {
    pub(super) fn back_up_or_restore(&mut self) {
        match self.backup.take() {
            Some(backup) => self.restore(&backup).expect("the disks of a backup have no faults"),
            None => self.backup = self.back_up(),
        }
    }

    /// Returns `None` if there is no leader, or its disk fails.
    fn back_up(&mut self) -> Option<Backup> {
        let leader = self.leader()?.node;
        let seed = self.rng.next();
        let disks = self.nodes.iter().map(|(id, it)| (*id, copy_of(&it.disk, seed ^ id))).collect();
        let (files, applied) = snapshot(&self.nodes[&leader], seed).ok()?;
        Some(Backup { files, applied, disks })
    }

    fn restore(&mut self, backup: &Backup) -> Result<(), StoreError> {
        self.count("restored");
        self.end_cluster();
        self.checks.training.forget_after(((backup.applied.0 + 1) << COMMAND_BITS) - 1);
        let members = self.known.clone();
        let cluster_id = new_cluster_id(CLUSTER, self.rng.next().into());
        let unix_s = self.nodes[&members[0]].clock.wall_ms() / 1_000;
        for (id, machine) in &mut self.nodes {
            let plan = Restoration {
                cluster_id: cluster_id.clone(),
                bootstrap_id: CLUSTER.to_owned(),
                node_id: *id,
                bootstrap_members: &members,
                applied: backup.applied,
                unix_s,
                // The fragments stay with the same replicas.
                settle: &|_| Ok(Vec::new()),
            };
            let files = backup.files.iter().map(|(name, bytes)| {
                Ok(RestoreFile { name: name.clone(), content: Box::new(bytes.as_slice()) })
            });
            machine.disk = backup.disks[id].clone();
            machine.disk.remove_dir(Path::new(DATA))?;
            let restored = restore(machine.disk.clone(), Path::new(DATA), &plan, files, || Ok(()))?;
            self.checks.training.restored_position = restored.base.0 << COMMAND_BITS;
        }
        Ok(())
    }

    /// Stops all replicas and clients, and drops the messages that are on their way from them.
    fn end_cluster(&mut self) {
        for node in self.known.clone() {
            self.crash(node, Crash::Process);
        }
        self.heap.retain(|_, event| {
            !matches!(
                **event,
                Event::Message { .. }
                    | Event::Snapshot(_)
                    | Event::PeerCall { .. }
                    | Event::Call { .. }
                    | Event::Answer { .. }
            )
        });
        self.checks.end_cluster();
        self.keys.clear();
        for number in 0..self.clients.len() {
            self.clients[number].abandon();
            self.enqueue_wake(Caller::Client(number), self.now_us);
        }
    }
}

/// Returns a copy of a disk that no process has open.
fn copy_of(disk: &SimDisk, seed: u64) -> SimDisk {
    let copy = disk.fork(seed);
    copy.flush_tables();
    copy.crash(Crash::Process);
    copy.reopened()
}

fn snapshot(machine: &ReplicaMachine, seed: u64) -> Result<(Files, (Index, Term)), StoreError> {
    let booted = Store::open(copy_of(&machine.disk, seed), Path::new(DATA), machine.mode.clone())?;
    let snapshot = booted.tables.checkpointer().make()?;
    let reader = booted.snapshots.open(&snapshot.name)?;
    let mut files = Vec::new();
    for file in reader.files() {
        files.push((file.name.clone(), reader.read(&file.name, 0, file.bytes as usize)?));
    }
    Ok((files, (snapshot.meta.index, snapshot.meta.term)))
}
