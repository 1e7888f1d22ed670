//! The outputs of trainings and gangs. Any of their tasks may write one, so only the job can miss
//! it. They get the names `JOB/outputs/NAME` when the job completes.
//!
//! Only attempts that completed count. The file of another one may be a part, or from an earlier
//! round.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use raftgrid_proto::outputs::{artifact_of, artifacts_of, declared};
use raftgrid_proto::trainers;
use raftgrid_proto::v1::{Job, JobRow, TaskRow, TaskStatus};

use crate::commands::artifacts::name_versions;
use crate::commands::lookup;
use crate::commands::tasks::task_outputs;
use crate::error::Fault;
use crate::machine::Machine;
use crate::read;
use crate::rows::{Rows, RowsError};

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
        if raftgrid_base::mutant::on("output_of_any_attempt") && outputs.has_completed_task {
            for mut other in read::tasks_of_job(rows, task.job_sequence)? {
                other.mut_task().status = TaskStatus::COMPLETED;
                outputs.add(rows, &other)?;
            }
        }
        Ok(outputs)
    }

    /// Takes each file from the last task that has completed with it, and from a faulty node only
    /// if no other has it. A trainer that has left before the last round doesn't count.
    pub(super) fn of_job(rows: &dyn Rows, job: &JobRow) -> Result<Self, RowsError> {
        let mut tasks = read::tasks_of_job(rows, job.sequence)?;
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
        let mut outputs = Self::default();
        for task in &tasks {
            outputs.add(rows, task)?;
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

    /// Returns a reason that names the first required output that is missing.
    pub(super) fn missing(&self, job: &Job) -> Option<String> {
        let path = job.get_spec().get_task().outputs.iter().find(|path| !self.has(job, path))?;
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

/// Whether the task's last attempt ran on a node that no third computation has outvoted.
pub(super) fn is_trusted(job: &Job, task: &TaskRow) -> bool {
    task.attempts.last().is_none_or(|attempt| !job.faulty_nodes.contains(&attempt.node_id))
}

/// Deletes the names of a job's outputs. The caller writes the job.
pub(super) fn delete(machine: &mut Machine<'_>, job: &mut Job) -> Result<(), Fault> {
    job.take_outputs().iter().try_for_each(|name| name_versions::delete(machine, name))
}
