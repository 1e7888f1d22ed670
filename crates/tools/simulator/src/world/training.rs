//! Checks the artifacts of train jobs: they are durable on enough replicas when they are
//! acknowledged, and readable while the maximum number of replicas is down.

use std::path::Path;
use std::sync::Arc;

use parking_lot::Mutex;
use raftgrid_fragments::footer::{FIXED_BYTES, Footer};
use raftgrid_fragments::{file_number, placement};
use raftgrid_proto::v1::{ArtifactRow, ArtifactState};
use raftgrid_replica::Replica;
use raftgrid_replica::ports::{CallError, DataPlane};
use raftgrid_state_machine::{has_files, views};

use super::World;
use crate::check::training::AckedGradient;
use crate::check::violation::Violation;
use crate::digest::{are_bytes_of, blake3};
use crate::disk::{Crash, SimDisk};
use crate::node::BLOBS;
use crate::ports::download_all;
use crate::serving::content;

/// State of the final reads, in which every running replica reads all artifacts.
#[derive(Debug, Default)]
pub(super) struct Readings {
    left: usize,
    failed: Vec<String>,
}

/// Shared with the reading jobs.
pub(super) type Reading = Arc<Mutex<Readings>>;

/// How long the final reads may take, in microseconds.
const READING_US: u64 = 120_000_000;

impl World {
    /// Checks each gradient and each chunk when its acknowledgement arrives.
    pub(super) fn check_acks(&mut self) {
        for _ in 0..std::mem::take(&mut self.checks.training.new_trees) {
            self.count("state stored as a tree");
        }
        for chunk in std::mem::take(&mut self.checks.training.new_chunks) {
            if let Err(what) = self.check_chunk(chunk) {
                self.checks.add_violation(format!("chunk {chunk} was acknowledged: {what}"));
            }
        }
        for acked in self.checks.training.take_new_acks() {
            self.count("gradient acknowledged");
            if !self.healing {
                self.count("gradient acknowledged under fire");
            }
            if let Err(what) = self.check_ack(&acked) {
                self.checks.add_violation(what);
            }
        }
    }

    /// Another writer may have let go of the chunk since, and the replica that has answered may be
    /// down. So it checks only a chunk that the newest running replica has.
    fn check_chunk(&self, chunk: u64) -> Result<(), Violation> {
        let up = self.nodes.values().filter_map(|machine| machine.live.as_ref());
        let newest = up.map(|live| live.stepped.replica.view()).max_by_key(|view| view.position);
        let Some(view) = newest else { return Ok(()) };
        match views::artifact_row(view.rows.as_ref(), chunk)? {
            Some(row) if row.state == ArtifactState::ARTIFACT_COMMITTED => self.check_copies(&row),
            Some(_) | None => Ok(()),
        }
    }

    fn check_ack(&self, acked: &AckedGradient) -> Result<(), Violation> {
        let (job, round, shard) = &acked.pair;
        let what = format!("round {round} shard {shard} of {job}");
        let up = self.nodes.values().filter_map(|machine| machine.live.as_ref());
        let views = up.map(|live| live.stepped.replica.view());
        // If no running replica has reached the Ack's position, there is nothing to compare with.
        let Some(view) =
            views.max_by_key(|view| view.position).filter(|view| view.position >= acked.position)
        else {
            return Ok(());
        };
        let rows = view.rows.as_ref();
        let given = views::contributions(rows, job, *round)?;
        let Some(given) =
            given.iter().find(|row| row.shard == *shard && row.digest == acked.digest)
        else {
            if self.checks.training.rewound.contains(job) {
                return Ok(()); // the ledger must have it again in the end
            }
            return Err(Violation(format!(
                "7: {what} was acknowledged, and is not in the ledger at {}",
                acked.position
            )));
        };
        let job = views::job_row(rows, job)?.unwrap_or_default();
        if *round < job.retained_from_round {
            return Ok(()); // the final reads check the models that contain it
        }
        // A gradient that a worker has held is durable as a part of its round's result.
        let update = views::round_of(rows, job.sequence, *round)?.unwrap_or_default();
        let is_in_update = given.artifact_id == 0 && update.committed_position != 0;
        for artifact_id in if is_in_update { update.update_parts } else { vec![given.artifact_id] }
        {
            let row = views::artifact_row(rows, artifact_id)?;
            let row = row.filter(|row| row.state == ArtifactState::ARTIFACT_COMMITTED);
            let row = row.ok_or_else(|| {
                Violation(format!("13: {what} was acknowledged, and its artifact is not committed"))
            })?;
            self.check_copies(&row)
                .map_err(|why| Violation(format!("{what} was acknowledged: {why}")))?;
        }
        Ok(())
    }

    /// Checks that the artifact is durable on more replicas than may fail. The membership never
    /// changes in runs with train jobs.
    fn check_copies(&self, row: &ArtifactRow) -> Result<(), Violation> {
        if !has_files(row) {
            // Its bytes or its lineage are in the log, which other checks cover.
            return Ok(());
        }
        let durable = self.nodes.values().filter(|machine| is_durable(&machine.disk, row)).count();
        let needed = placement::copies(self.bootstrap_members);
        if durable < needed {
            return Err(Violation(format!(
                "13: {} {} is durable on {durable} disks of {needed}",
                row.kind, row.artifact_id
            )));
        }
        Ok(())
    }

    /// Returns the committed artifacts that have bytes, according to the leader.
    fn committed(&self) -> Vec<ArtifactRow> {
        let mut found = Vec::new();
        let Some(leader) = self.leader() else { return found };
        let Some(live) = self.nodes.get(&leader.node).and_then(|machine| machine.live.as_ref())
        else {
            return found;
        };
        let looked = views::artifact_rows(live.stepped.replica.view().rows.as_ref(), |row| {
            if row.state == ArtifactState::ARTIFACT_COMMITTED && row.kind != crate::uploads::KIND {
                found.push(row);
            }
            true
        });
        // Other checkers report rows that can't be read.
        drop(looked);
        found
    }

    /// Starts the final reads: switches off as many replicas as may fail, and lets each of the
    /// others read all artifacts. Returns `None` if there are no artifacts.
    pub(super) fn begin_reading(&mut self) -> Option<Reading> {
        let committed = self.committed();
        if committed.is_empty() {
            return None;
        }
        for row in &committed {
            if row.has_lineage() {
                self.count("derived artifact");
            } else if row.generation > 0 {
                self.count("checkpoint");
            }
            if let Err(why) = self.check_copies(row) {
                self.checks.add_violation(format!("at the end of the run: {why}"));
            }
        }
        for _ in 0..placement::failures_survived(self.bootstrap_members) {
            let up: Vec<u64> = self
                .nodes
                .iter()
                .filter(|(_, machine)| machine.live.is_some())
                .map(|(node, _)| *node)
                .collect();
            if let Some(node) = self.rng.pick(&up).copied() {
                self.switch_off(node);
            }
        }
        let up: Vec<u64> = self
            .nodes
            .iter()
            .filter(|(_, machine)| machine.live.is_some())
            .map(|(node, _)| *node)
            .collect();
        let reading = Arc::new(Mutex::new(Readings { left: up.len(), failed: Vec::new() }));
        for node in up {
            self.read_all(node, &committed, &reading);
        }
        self.reading_until_us = self.now_us + READING_US;
        Some(reading)
    }

    fn read_all(&mut self, node: u64, committed: &[ArtifactRow], reading: &Reading) {
        let reading = Arc::clone(reading);
        let rows = committed.to_vec();
        self.run_on(node, |live| {
            let replica = Arc::clone(&live.stepped.replica);
            let read = move || {
                for row in rows {
                    if let Err(why) = read_back(&replica, &row) {
                        let ArtifactRow { kind, artifact_id, .. } = row;
                        let what =
                            format!("{kind} {artifact_id} can't be read on node {node}: {why}");
                        reading.lock().failed.push(what);
                    }
                }
                reading.lock().left -= 1;
            };
            live.jobs.begin_job(Box::new(read));
            Ok(())
        });
    }

    /// Powers off a replica's machine for good.
    fn switch_off(&mut self, node: u64) {
        self.note("off", [node, 0, 0, 0]);
        let Some(machine) = self.nodes.get_mut(&node) else { return };
        machine.disk.crash(Crash::Power);
        let live = machine.live.take();
        // A panic while the process is dropped doesn't matter.
        let _ = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| drop(live)));
    }

    /// Returns whether the final reads have ended or run out of time, and records what failed.
    pub(super) fn has_read(&mut self, reading: &Reading) -> bool {
        let readings = reading.lock();
        let late = self.now_us > self.reading_until_us;
        if readings.left > 0 && !late {
            return false;
        }
        if late {
            self.checks.add_violation(format!(
                "{} replicas did not finish reading all artifacts",
                readings.left
            ));
        }
        readings.failed.iter().for_each(|what| self.checks.add_violation(what.clone()));
        true
    }
}

/// Reads the stored bytes of an artifact, and the content of a tree. Blocks.
fn read_back(replica: &Replica, row: &ArtifactRow) -> Result<(), CallError> {
    let id = row.artifact_id.to_string();
    let is_right = are_bytes_of(row, &download_all(replica.open_artifact(&id)?.as_mut())?)
        && (!row.is_tree || row.content_blake3 == blake3(&content(replica, &id)?));
    if is_right { Ok(()) } else { Err(CallError::Internal("other bytes".to_owned())) }
}

/// Returns whether the disk would have the whole artifact after a loss of power.
fn is_durable(disk: &SimDisk, row: &ArtifactRow) -> bool {
    let path = Path::new(BLOBS)
        .join(row.artifact_id.to_string())
        .join(file_number(row.generation, 0).to_string());
    let Some(file) = disk.durable_file(&path).filter(|file| file.len() >= FIXED_BYTES) else {
        return false;
    };
    let Ok(total) = Footer::total_bytes_of(&file) else { return false };
    let Some((data, footer)) =
        usize::try_from(total).ok().and_then(|total| file.split_at_checked(total))
    else {
        return false;
    };
    Footer::decode(footer)
        .is_ok_and(|footer| are_bytes_of(row, data) && row.file_digest() == footer.digest)
}
