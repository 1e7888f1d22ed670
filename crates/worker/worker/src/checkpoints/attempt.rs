//! What the parts of this module know about their attempt.

use std::io;
use std::sync::Arc;

use raftgrid_proto::v1::{
    CheckpointSpec, CheckpointUpdate_oneof_kind as Update, Task, UpdateCheckpointsResponse,
};

use crate::control_plane::{ControlPlane, ControlPlaneError, control_plane_of};
use crate::executor::LeaseId;
use crate::files::logs::AttemptLog;
use crate::machine::task_user::{TaskUser, act_as};
use crate::process::control::Control;
use crate::process::output::one_line;
use crate::sandbox::View;
use crate::shared::Shared;

#[derive(Clone, Copy)]
pub(crate) struct CheckpointAttempt<'a> {
    pub(crate) shared: &'a Shared,
    pub(crate) lease: &'a LeaseId,
    pub(crate) task: &'a Task,
    pub(crate) control: &'a Control,
    pub(crate) log: &'a AttemptLog,
    pub(crate) user: Option<&'a TaskUser>,
    /// What the task sees of the machine, if it is confined.
    pub(crate) view: Option<&'a View>,
}

impl<'a> CheckpointAttempt<'a> {
    pub(super) fn spec(&self) -> &'a CheckpointSpec {
        self.task.get_spec().get_checkpoints()
    }

    /// A task without a gang is the only member of one.
    pub(super) fn rank(&self) -> u32 {
        self.task.get_gang_place().rank
    }

    pub(super) fn members(&self) -> u32 {
        self.task.get_gang_place().world_size.max(1)
    }

    pub(super) fn control_plane(&self) -> Arc<dyn ControlPlane> {
        control_plane_of(&self.shared.control_plane, self.lease)
    }

    /// The program can put links into the folder, so every access to it goes through here.
    pub(super) fn as_user<T>(&self, work: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
        act_as(self.user, work)
    }

    pub(super) fn update(
        &self,
        update: Update,
    ) -> Result<UpdateCheckpointsResponse, ControlPlaneError> {
        self.shared.control_plane.update_checkpoints(self.lease, update)
    }

    /// Adds a line to the task's log.
    pub(super) fn say(&self, text: &str) {
        self.log.append(format!("[raftgrid: {}]\n", one_line(text)).as_bytes());
    }

    /// Puts a warning into the log and the job's status. The log is enough if the call fails.
    pub(super) fn warn(&self, text: String) {
        self.say(&format!("warning: {text}"));
        let _ = self.update(Update::warning(text));
    }

    /// Ends the attempt for good. Returns false if the cluster must be asked again.
    pub(super) fn refuse(&self, reason: String) -> bool {
        self.say(&reason);
        !self.update(Update::refusal(reason)).is_err_and(|error| error.retryable())
    }
}
