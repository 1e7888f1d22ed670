//! The outputs of trainings and gangs. Any of their tasks may write one, so only the job can miss
//! it. They get the names `JOB/outputs/NAME` when the job completes.
//!
//! Only attempts that completed count. The file of another one may be a part, or from an earlier
//! round.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use raftgrid_proto::outputs::{artifact_of, artifacts_of, declared, name_of, variant_name};
use raftgrid_proto::trainers::{self, Role};
use raftgrid_proto::v1::{Job, JobRow, Task, TaskRow, TaskStatus};

use crate::commands::artifacts::name_versions;
use crate::commands::lookup;
use crate::commands::tasks::task_outputs;
use crate::error::Fault;
use crate::limits::JOB_OUTPUTS_MAX;
use crate::machine::Machine;
use crate::read;
use crate::rows::{Rows, RowsError};
use crate::versions::WHOLE_RESULTS;

/// Files that may become the outputs of a job.
#[derive(Default)]
pub(super) struct Outputs {
    /// By the names that they would get.
    artifact_ids: BTreeMap<String, u64>,
    has_completed_task: bool,
}

impl Outputs {
    /// Empty unless the task has completed.
    pub(super) fn of_task(rows: &dyn Rows, task: &TaskRow) -> Result<Self, RowsError> {
        let mut outputs = Self::default();
        outputs.add(rows, task)?;
        Ok(outputs)
    }

    /// Takes each file from the last task that has completed with it, and from a faulty node only
    /// if no other has it. A trainer that has left before the last round doesn't count.
    pub(super) fn of_job(rows: &dyn Rows, job: &JobRow) -> Result<Self, RowsError> {
        let mut tasks = read::tasks_of_job(rows, job.sequence)?;
        if raftgrid_base::mutant::on("output_of_any_attempt") {
            tasks.iter_mut().for_each(|row| row.mut_task().status = TaskStatus::COMPLETED);
        }
        if let Some(before_last) = job.get_job().rounds_committed.checked_sub(2)
            && let Some(round) = read::round(rows, job.sequence, before_last)?
        {
            tasks.retain(|row| row.get_task().revision > round.committed_position);
        }
        tasks.sort_by_key(|row| (is_trusted(job.get_job(), row), row.get_task().revision));
        if job.get_job().pins_shards {
            // The main shard comes last.
            tasks
                .sort_by_key(|row| Reverse(trainers::role(job.get_job(), &row.get_task().task_id)));
        }
        if read::meta(rows)?.cluster_version >= WHOLE_RESULTS
            && let Some(ranked) = with_ranks(job.get_job(), &tasks)
        {
            return Self::of_ranks(rows, ranked);
        }
        let mut outputs = Self::default();
        for task in &tasks {
            outputs.add(rows, task)?;
        }
        Ok(outputs)
    }

    /// Takes each file from the lowest rank that has it. The worker of rank 0 has added the others'
    /// files to its folders. A single file with other content stays beside it.
    fn of_ranks(rows: &dyn Rows, tasks: BTreeMap<u32, &Task>) -> Result<Self, RowsError> {
        let mut outputs = Self::default();
        let mut digests = BTreeSet::new();
        for (rank, task) in tasks {
            outputs.has_completed_task = true;
            for (name, row) in task_outputs::stored(rows, task)? {
                let name = artifact_of(&task.job_id, &name);
                let is_folder = !declared(task.get_spec()).any(|it| name_of(it) == name_of(&name));
                let is_new = digests.insert((name.clone(), row.digest));
                if !outputs.artifact_ids.contains_key(&name) {
                    outputs.artifact_ids.insert(name, row.artifact_id);
                } else if is_new && !is_folder && outputs.artifact_ids.len() < JOB_OUTPUTS_MAX {
                    outputs.artifact_ids.insert(variant_name(&name, rank), row.artifact_id);
                }
            }
        }
        Ok(outputs)
    }

    fn add(&mut self, rows: &dyn Rows, task: &TaskRow) -> Result<(), RowsError> {
        let task = task.get_task();
        if task.status != TaskStatus::COMPLETED {
            return Ok(());
        }
        self.has_completed_task = true;
        for (name, row) in task_outputs::stored(rows, task)? {
            self.artifact_ids.insert(artifact_of(&task.job_id, &name), row.artifact_id);
        }
        Ok(())
    }

    fn has(&self, job: &Job, path: &str) -> bool {
        artifacts_of(&job.job_id, path).iter().any(|name| self.artifact_ids.contains_key(name))
    }

    /// Whether no other task could add a file.
    pub(super) fn are_all(&self, job: &Job) -> bool {
        declared(job.get_spec().get_task()).all(|path| self.has(job, path))
    }

    /// Returns the required outputs that no task has stored.
    pub(super) fn missing_paths<'a>(&self, job: &'a Job) -> Vec<&'a str> {
        let required = job.get_spec().get_task().outputs.iter().map(String::as_str);
        required.filter(|path| !self.has(job, path)).collect()
    }

    /// Returns a reason that names the first required output that is missing.
    pub(super) fn missing(&self, job: &Job) -> Option<String> {
        let path = self.missing_paths(job).into_iter().next()?;
        let hint =
            if self.has_completed_task { "; write it, or list it in optional_outputs" } else { "" };
        Some(format!("no task has stored the output {path}{hint}"))
    }

    /// Makes these files the job's outputs, in place of earlier ones. The caller writes the job.
    pub(super) fn fix(self, machine: &mut Machine<'_>, job: &mut Job) -> Result<(), Fault> {
        job.outputs.retain(|name| !self.artifact_ids.contains_key(name));
        delete(machine, job)?;
        for (name, artifact_id) in self.artifact_ids {
            let row = lookup::artifact(machine, artifact_id)?;
            name_versions::replace(machine, &name, row)?;
            job.outputs.push(name);
        }
        Ok(())
    }
}

/// Returns the completed members of a gang or shards of a job by their ranks. Returns `None` for
/// other trainers, which all write the same files.
fn with_ranks<'a>(job: &Job, tasks: &'a [TaskRow]) -> Option<BTreeMap<u32, &'a Task>> {
    let rank = |task: &Task| match trainers::role(job, &task.task_id) {
        _ if !job.pins_shards => Some(task.get_gang_place().rank),
        Role::Trainer(shard) => Some(shard),
        Role::Spare | Role::Retired => None,
    };
    let completed =
        tasks.iter().map(TaskRow::get_task).filter(|it| it.status == TaskStatus::COMPLETED);
    let ranked = completed.filter_map(|task| Some((rank(task)?, task)));
    (job.pins_shards || job.get_spec().has_gang()).then(|| ranked.collect())
}

/// Whether the task's last attempt ran on a node that no third computation has outvoted.
pub(super) fn is_trusted(job: &Job, task: &TaskRow) -> bool {
    task.attempts.last().is_none_or(|attempt| !job.faulty_nodes.contains(&attempt.node_id))
}

/// Deletes the names of a job's outputs. The caller writes the job.
pub(super) fn delete(machine: &mut Machine<'_>, job: &mut Job) -> Result<(), Fault> {
    job.take_outputs().iter().try_for_each(|name| name_versions::delete(machine, name))
}
