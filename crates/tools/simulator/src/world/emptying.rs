//! Deletes everything that has ended, after all other checks, and checks that the state is small
//! again.

use raftgrid_proto::v1::{
    ArtifactState, Command_oneof_kind as Kind, DeleteEnded, DeleteSchedule, RemoveArtifact,
    RemoveJob, TaskStatus,
};
use raftgrid_state_machine::{Rows, RowsError, Table, views};

use super::World;
use crate::check::state::States;

/// How long it may take, in microseconds.
const EMPTYING_US: u64 = 120_000_000;

/// How much longer it may take while chunks are left. Those of a dead writer expire after ten
/// minutes, and the leader tries again after ten more.
const CHUNK_EXPIRY_US: u64 = 20 * 60 * 1_000_000;

/// Tables that have rows only for jobs, tasks, schedules and chunks.
const TABLES: [Table; 25] = [
    Table::Task,
    Table::TaskById,
    Table::TaskByStatus,
    Table::TaskByNode,
    Table::TaskByJob,
    Table::TaskByQueue,
    Table::Dependent,
    Table::OpenElement,
    Table::ArrayChunk,
    Table::Job,
    Table::JobById,
    Table::Round,
    Table::Assignment,
    Table::Contribution,
    Table::CurvePoint,
    Table::KeptRound,
    Table::Archive,
    Table::ArchivedRound,
    Table::Checkpoints,
    Table::LogPiece,
    Table::Retention,
    Table::ArtifactByJob,
    Table::ArtifactReference,
    Table::ChunkByDigest,
    Table::Hold,
];

impl World {
    pub(super) fn begin_emptying(&mut self) {
        self.emptying_until_us = self.now_us + EMPTYING_US;
    }

    /// Returns whether nothing is left, or there is no time left. Otherwise asks the leader to
    /// delete more.
    pub(super) fn is_empty(&mut self) -> bool {
        let late = self.now_us > self.emptying_until_us;
        let Some(leader) = self.leader().map(|leader| leader.node) else {
            if late {
                self.checks.add_violation("no leader deleted what had ended".to_owned());
            }
            return late;
        };
        let Some(live) = self.nodes.get(&leader).and_then(|machine| machine.live.as_ref()) else {
            return false;
        };
        let view = live.stepped.replica.view();
        let left = match rows_left(view.rows.as_ref()) {
            Ok(left) => left,
            Err(error) => {
                self.checks.add_violation(error.to_string());
                return true;
            }
        };
        let awaits_expiry = self.now_us <= self.emptying_until_us + CHUNK_EXPIRY_US
            && has_expiring_chunk(view.rows.as_ref()).unwrap_or(false);
        if left.is_empty() || (late && !awaits_expiry) {
            let broken = States::invariants(leader, view.rows.as_ref());
            broken.into_iter().for_each(|line| self.checks.add_violation(line));
            if let Some(first) = left.first() {
                self.checks.add_violation(format!(
                    "21: {} rows are left of jobs and tasks that were deleted, such as {first}",
                    left.len()
                ));
            }
            self.count("state emptied");
            return true;
        }
        self.propose(leader, deletions(view.rows.as_ref()).unwrap_or_default());
        false
    }
}

/// Names the rows of `TABLES`, and the artifacts that aren't being deleted. Keys belong to their
/// clients, so they stay. The broken upload of an output stays until it expires.
fn rows_left(rows: &dyn Rows) -> Result<Vec<String>, RowsError> {
    let mut left = Vec::new();
    for table in TABLES {
        rows.scan(table, &[], &[], &mut |_, _| {
            left.push(format!("a row of {table:?}"));
            true
        })?;
    }
    views::artifact_rows(rows, |row| {
        let expires = row.state == ArtifactState::ARTIFACT_BEGUN && row.kind == "output";
        if row.state != ArtifactState::ARTIFACT_DELETING && !expires {
            left.push(format!("{row:?}"));
        }
        true
    })?;
    Ok(left)
}

fn has_expiring_chunk(rows: &dyn Rows) -> Result<bool, RowsError> {
    let mut is_found = false;
    views::artifact_rows(rows, |row| {
        is_found = row.has_chunk() && row.expires_ms != 0;
        !is_found
    })?;
    Ok(is_found)
}

/// Commands that delete the schedules, the jobs, the uploads, and the ended tasks without a job.
fn deletions(rows: &dyn Rows) -> Result<Vec<Kind>, RowsError> {
    let mut commands = Vec::new();
    let schedules = views::list_schedules(rows, None, &[], 0)
        .map_err(|error| RowsError(format!("{error:?}")))?
        .schedules;
    for schedule_id in schedules.into_iter().map(|schedule| schedule.schedule_id) {
        commands.push(Kind::delete_schedule(DeleteSchedule {
            schedule_id,
            ..DeleteSchedule::default()
        }));
    }
    views::job_rows(rows, |row| {
        let job_id = row.get_job().job_id.clone();
        commands.push(Kind::remove_job(RemoveJob { job_id, ..RemoveJob::default() }));
        true
    })?;
    views::artifact_rows(rows, |row| {
        if row.kind == crate::uploads::KIND && row.state != ArtifactState::ARTIFACT_DELETING {
            let artifact = row.artifact_id.to_string();
            commands.push(Kind::remove_artifact(RemoveArtifact {
                artifact,
                ..RemoveArtifact::default()
            }));
        }
        true
    })?;
    let mut task_sequences = Vec::new();
    for status in [TaskStatus::COMPLETED, TaskStatus::FAILED] {
        views::task_rows(rows, status, |row| {
            if row.job_sequence == 0 {
                task_sequences.push(row.sequence);
            }
            task_sequences.len() < 256
        })?;
    }
    task_sequences.truncate(256);
    if !task_sequences.is_empty() {
        commands.push(Kind::delete_ended(DeleteEnded { task_sequences, ..DeleteEnded::default() }));
    }
    commands.truncate(200);
    Ok(commands)
}

#[cfg(test)]
mod tests {
    use protobuf::Message as _;
    use raftgrid_proto::v1::ArtifactRow;
    use raftgrid_state_machine::{Change, MemRows, keys};

    use super::*;

    #[test]
    fn an_artifact_that_outlives_its_job_is_left() {
        for (state, left) in
            [(ArtifactState::ARTIFACT_COMMITTED, 1), (ArtifactState::ARTIFACT_DELETING, 0)]
        {
            let row = ArtifactRow { artifact_id: 7, state, ..ArtifactRow::default() };
            let value = Some(row.write_to_bytes().expect("rows can be encoded"));
            let mut rows = MemRows::default();
            rows.write(&[Change { table: Table::Artifact, key: keys::number(7), value }]);
            assert_eq!(rows_left(&rows).expect("memory").len(), left);
        }
    }
}
