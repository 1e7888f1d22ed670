//! Step 1: rewrites the rows. They keep their revisions, because the preconditions of the commands
//! in the log name them.

use protobuf::Message;
use raftgrid_proto::v1::{
    ArtifactRow, ContributionRow, JobPhase, JobRow, KeptRoundRow, ScheduleRow, TaskRow,
};

use super::wire::{self, Fields};
use super::{Migrated, Migration, keys_of, ledger, run, specs};
use crate::commands::artifacts::artifact_deletion::end_reference;
use crate::commands::jobs::job_phase::phase_name;
use crate::error::{ApplyError, Fault};
use crate::machine::Machine;
use crate::position::Position;
use crate::rows::{Rows, Table};
use crate::tables::{ArtifactTable, Reference};
use crate::{keys, read};

/// The key of the row that counted inline artifacts.
const INLINE_USAGE: &[u8] = b"i";

impl Migration {
    /// Converts the rows that entry `index` has left.
    pub fn convert_rows(self, rows: &dyn Rows, index: u64) -> Result<Migrated, ApplyError> {
        let mut files = Vec::new();
        let changes = run(rows, Position::new(index, 0), |machine| {
            each(machine, Table::Artifact, |machine, _, bytes| {
                files.extend(self.convert_artifact(machine, bytes)?);
                Ok(())
            })?;
            machine.delete(Table::Usage, INLINE_USAGE.to_vec());
            rewrite(machine, Table::Task, |row: &mut TaskRow| {
                let task = row.mut_task();
                specs::convert_task(&mut task.task_type, &mut task.task_data);
            })?;
            rewrite(machine, Table::Schedule, |row: &mut ScheduleRow| {
                specs::convert_schedule(row.mut_schedule());
            })?;
            rewrite(machine, Table::Contribution, drop_loop_state)?;
            each(machine, Table::Job, convert_job)?;
            each(machine, Table::KeptRound, convert_kept_round)
        })?;
        Ok(Migrated { changes, files })
    }

    /// Returns the file of an inline artifact.
    fn convert_artifact(
        self,
        machine: &mut Machine<'_>,
        bytes: &[u8],
    ) -> Result<Option<(u64, Vec<u8>)>, Fault> {
        let inline = Fields::parse(bytes)?.bytes(wire::ARTIFACT_INLINE).to_vec();
        if inline.is_empty() {
            return Ok(None);
        }
        let mut row: ArtifactRow = read::decode(Table::Artifact, bytes)?;
        self.place(&mut row);
        let position = std::mem::replace(&mut machine.position, Position::from(row.revision));
        ArtifactTable::put(machine, &row)?;
        machine.position = position;
        Ok(Some((row.artifact_id, inline)))
    }
}

/// Calls `convert` with the key and the value of each row.
fn each(
    machine: &mut Machine<'_>,
    table: Table,
    mut convert: impl FnMut(&mut Machine<'_>, Vec<u8>, &[u8]) -> Result<(), Fault>,
) -> Result<(), Fault> {
    for key in keys_of(&machine.rows, table)? {
        let bytes = machine.rows.get(table, &key)?.unwrap_or_default();
        convert(machine, key, &bytes)?;
    }
    Ok(())
}

/// Changes each row. That also drops the fields that are gone.
fn rewrite<R: Message>(
    machine: &mut Machine<'_>,
    table: Table,
    change: impl Fn(&mut R),
) -> Result<(), Fault> {
    each(machine, table, |machine, key, bytes| {
        let mut row = read::decode(table, bytes)?;
        change(&mut row);
        machine.put(table, key, &row);
        Ok(())
    })
}

/// The state of a loop had the field that the message of a sync has today.
fn drop_loop_state(row: &mut ContributionRow) {
    if let Some(description) = row.description.as_mut() {
        description.sync_message.clear();
    }
}

fn convert_job(machine: &mut Machine<'_>, key: Vec<u8>, bytes: &[u8]) -> Result<(), Fault> {
    let old = Fields::parse(bytes)?;
    let mut row: JobRow = read::decode(Table::Job, &old.without(wire::JOB_ROW_STATE_DIGEST)?)?;
    let job = row.mut_job();
    if old.message(wire::JOB_ROW_JOB)?.has(wire::JOB_AWAITS_OUTPUTS) {
        job.phase = JobPhase::JOB_STORING;
        job.finished_at_ms = 0;
    }
    job.status = phase_name(job.phase).to_owned();
    specs::convert_job(job.mut_spec());
    if row.get_job().get_spec().has_train() && !row.deleting {
        ledger::convert(machine, &mut row)?;
    }
    machine.put(Table::Job, key, &row);
    Ok(())
}

fn convert_kept_round(machine: &mut Machine<'_>, key: Vec<u8>, bytes: &[u8]) -> Result<(), Fault> {
    let row: KeptRoundRow = read::decode(Table::KeptRound, bytes)?;
    let loop_state = Fields::parse(bytes)?.message(wire::KEPT_ROUND_LOOP_STATE)?;
    let reference = Reference::KeptRound(keys::first_number(&key).unwrap_or(0), row.round);
    for id in String::from_utf8_lossy(loop_state.bytes(wire::LOOP_STATE_ARTIFACTS)).split(' ') {
        end_reference(machine, id, reference)?;
    }
    machine.put(Table::KeptRound, key, &row);
    Ok(())
}
