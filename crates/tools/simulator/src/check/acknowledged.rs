//! Checks that acknowledged jobs, schedules, dependent tasks and artifacts exist at the end of a
//! run.

use raftgrid_proto::v1::{Command, Command_oneof_kind as Kind};
use raftgrid_state_machine::{Rows, RowsError, views};

/// Something that the cluster accepted, by its id.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Accepted {
    /// A task that depends on another one.
    Task(String),
    /// A graph, an array or a gang.
    Job(String),
    Schedule(String),
    /// An upload that was committed.
    Artifact(u64),
}

impl Accepted {
    /// Returns what `command` creates, or `None` if it creates none of these.
    pub fn new(command: &Command) -> Option<Self> {
        match command.kind.as_ref()? {
            Kind::submit_task(submit) => Some(Self::Task(submit.task_id.clone())),
            Kind::submit_job(submit) => Some(Self::Job(submit.get_spec().name.clone())),
            Kind::put_schedule(put) => Some(Self::Schedule(put.get_schedule().schedule_id.clone())),
            Kind::commit_artifact(commit) => Some(Self::Artifact(commit.artifact_id)),
            _ => None,
        }
    }

    fn exists_in(&self, rows: &dyn Rows) -> Result<bool, RowsError> {
        Ok(match self {
            Self::Task(id) => views::task_row(rows, id)?.is_some(),
            Self::Job(id) => views::job_row(rows, id)?.is_some(),
            Self::Schedule(id) => views::schedule_row(rows, id)?.is_some(),
            Self::Artifact(id) => views::find_artifact(rows, &id.to_string())?.is_some(),
        })
    }
}

/// Returns a violation for each item that doesn't exist.
pub fn missing(accepted: &[Accepted], rows: &dyn Rows) -> Result<Vec<String>, RowsError> {
    let mut missing = Vec::new();
    for item in accepted {
        if !item.exists_in(rows)? {
            missing.push(format!("{item:?} was acknowledged but does not exist"));
        }
    }
    Ok(missing)
}
