//! Step 3: leaves a state from which today's programs can go on.

use std::collections::BTreeSet;

use raftgrid_proto::v1::{
    ArtifactRow, ArtifactState, GroupRow, JobPhase, JobRow, Phase, SetClusterVersion,
};

use super::{Migration, keys_of, run};
use crate::commands::artifacts::artifact_deletion;
use crate::commands::cluster::version;
use crate::commands::jobs::job_end;
use crate::commands::tasks::lifecycle;
use crate::commands::training::{kept_rounds, round_retention};
use crate::commands::{self, lineage_inputs};
use crate::error::{ApplyError, Fault};
use crate::machine::Machine;
use crate::position::Position;
use crate::quota_usage::Resource;
use crate::rows::{Change, Rows, RowsError, Table};
use crate::tables::{self, ArtifactTable, GroupTable, JobTable};
use crate::versions::OWNERS_AND_RESULTS;
use crate::{invariants, keys, read};

const PAUSED: &str = "its data are from commit 210795f6; take the upgrade steps of the changelog \
                      for its script, and resume it";

impl Migration {
    /// Ends the migration as entry `index`. `has_files` says whether the files of an artifact
    /// exist: the old program may have deleted history that today's would keep.
    pub fn finish(
        rows: &dyn Rows,
        index: u64,
        has_files: &dyn Fn(&ArtifactRow) -> bool,
    ) -> Result<Vec<Change>, ApplyError> {
        run(rows, Position::new(index, 0), |machine| {
            recount_groups(machine)?;
            let lost = convert_artifacts(machine, has_files)?;
            for key in keys_of(&machine.rows, Table::Job)? {
                let row = JobTable::get(machine, keys::last_number(&key).unwrap_or(0))?;
                if row.get_job().has_model && !row.deleting {
                    finish_training(machine, row, &lost)?;
                }
            }
            for id in lost.iter().rev() {
                if let Some(row) = committed(machine, *id)?.filter(|row| row.job_sequence != 0) {
                    artifact_deletion::release(machine, row)?;
                }
            }
            commands::settle(machine)?;
            let raise =
                SetClusterVersion { version: OWNERS_AND_RESULTS, ..SetClusterVersion::default() };
            version::set_version(machine, &raise).map(drop)
        })
    }
}

pub(super) fn committed(machine: &Machine<'_>, id: u64) -> Result<Option<ArtifactRow>, RowsError> {
    let row = read::artifact(&machine.rows, id)?;
    Ok(row.filter(|row| row.state == ArtifactState::ARTIFACT_COMMITTED))
}

/// Specs have lost fields, and so they are smaller.
fn recount_groups(machine: &mut Machine<'_>) -> Result<(), Fault> {
    let sums = invariants::group_usage(&machine.rows)?;
    let mut groups = Vec::new();
    read::each(&machine.rows, Table::Group, &[], &[], |mut row: GroupRow| {
        groups.push(row.take_group());
        true
    })?;
    for mut info in groups {
        for resource in Resource::ALL {
            let sum = sums.get(&(info.group.clone(), resource)).copied().unwrap_or(0);
            *resource.amount_mut(info.mut_usage()) = sum;
        }
        GroupTable::put(&mut machine.rows, info);
    }
    Ok(())
}

/// Returns the ids of the artifacts that can't be read, also through their lineage.
fn convert_artifacts(
    machine: &mut Machine<'_>,
    has_files: &dyn Fn(&ArtifactRow) -> bool,
) -> Result<BTreeSet<u64>, Fault> {
    let mut lost = BTreeSet::new();
    let mut derived = Vec::new();
    for key in keys_of(&machine.rows, Table::Artifact)? {
        match committed(machine, keys::last_number(&key).unwrap_or(0))? {
            Some(row) if row.has_lineage() => derived.push(row),
            Some(row) if !has_files(&row) => _ = lost.insert(row.artifact_id),
            _ => {}
        }
    }
    // A model comes before those that are derived from it.
    for mut row in derived {
        if lineage_inputs(row.get_lineage()).any(|input| lost.contains(&input)) {
            lost.insert(row.artifact_id);
        }
        if row.kind != "model" {
            // Today a replica hashes the state that it derives with BLAKE3.
            row.digest.clear();
            ArtifactTable::put(machine, &row)?;
        }
    }
    Ok(lost)
}

/// Today's programs can't compute an old round again with the same digests. So its gradients go,
/// and no step is compared with it.
fn finish_training(
    machine: &mut Machine<'_>,
    mut row: JobRow,
    lost: &BTreeSet<u64>,
) -> Result<(), Fault> {
    while row.retained_from_round < row.get_job().rounds_committed {
        round_retention::release_round(machine, &mut row)?;
    }
    kept_rounds::delete_those_with(machine, &mut row, lost)?;
    row.program_position = machine.position.get();
    row.platform_fingerprint.clear();
    row.dispute.clear();
    let phase = row.get_job().phase;
    if phase == JobPhase::JOB_COMPLETED && row.get_job().outputs.is_empty() {
        job_end::name_outputs(machine, &mut row)?;
    }
    let row = JobTable::put_and_count(machine, row)?;
    match phase {
        // The rows don't say which names of the Python package its script uses.
        JobPhase::JOB_RUNNING => pause(machine, row.sequence),
        _ => Ok(()),
    }
}

/// Ends the trainers as failures do, so that the job pauses and keeps its model.
fn pause(machine: &mut Machine<'_>, job_sequence: u64) -> Result<(), Fault> {
    for task in read::tasks_of_job(&machine.rows, job_sequence)? {
        let row = read::task(&machine.rows, task.sequence)?;
        if let Some(row) = row.filter(|row| !tables::is_over(row.get_task())) {
            lifecycle::fail(machine, row, Phase::PHASE_ERROR, "the data were migrated")?;
        }
    }
    let mut row = JobTable::get(machine, job_sequence)?;
    if row.get_job().phase == JobPhase::JOB_PAUSED {
        row.mut_job().reason = PAUSED.to_owned();
        JobTable::put(machine, row);
    }
    Ok(())
}
