//! What the parts of this module know about their attempt.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use raftgrid_os::clock::boottime_ms;
use raftgrid_proto::exit_code;
use raftgrid_proto::groups::{group_of, key_prefix};
use raftgrid_proto::v1::{
    CheckpointSpec, CheckpointUpdate_oneof_kind as Update, Task, UpdateCheckpointsResponse,
};

use crate::control_plane::{ControlPlane, ControlPlaneError, control_plane_of};
use crate::executor::LeaseId;
use crate::files::logs::AttemptLog;
use crate::files::workspace;
use crate::limits::{CHECKPOINT_POLL_MS, GANG_POLL_MS, GANG_POLL_SHARE};
use crate::machine::task_user::{TaskUser, act_as};
use crate::process::control::Control;
use crate::process::output::one_line;
use crate::process::task_data::SetupError;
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

    /// Returns the snapshot to restore.
    pub(super) fn begin(&self) -> Result<UpdateCheckpointsResponse, SetupError> {
        self.control.retry(|| match self.update(Update::begin(true)) {
            Err(ControlPlaneError::Precondition(why)) => Ok(Err(refusal(why))),
            answer => answer.map(Ok),
        })?
    }

    /// Deletes what no attempt needs, until `bytes` fit on the disk.
    pub(super) fn make_room(&self, bytes: u64) {
        workspace::prune(&self.shared.config.checkpoint_dir, bytes);
        self.shared.free_space(bytes, None);
    }

    /// The beginning of the keys with the messages of the gang.
    pub(super) fn key_prefix(&self) -> String {
        let of_group = key_prefix(group_of(&self.task.principal));
        format!("{of_group}checkpoints/{}/", self.task.job_id)
    }

    /// Repeats a step at each message of the other members, until it returns something. The job
    /// says if the cluster is too full for their messages.
    pub(super) fn wait_for<T>(
        &self,
        mut step: impl FnMut() -> Result<Option<T>, ControlPlaneError>,
    ) -> Result<T, SetupError> {
        let mut revision = 0;
        let mut has_warned = false;
        loop {
            let mut warn = |error: &ControlPlaneError| {
                if matches!(error, ControlPlaneError::Full(_))
                    && !std::mem::replace(&mut has_warned, true)
                {
                    self.warn(format!("the gang waits for its start: {error}"));
                }
            };
            if let Some(result) = self.control.retry(|| step().inspect_err(&mut warn))? {
                return Ok(result);
            }
            revision = self.wait_for_message(revision);
            if self.control.stopped() {
                return Err(SetupError::new(exit_code::CANCELLED, "stopped before it was started"));
            }
        }
    }

    /// Returns the revision of the newest message, once it is above `revision`. It returns earlier
    /// after a short time, so that a stop needn't wait.
    fn wait_for_message(&self, revision: u64) -> u64 {
        let time = Duration::from_millis(CHECKPOINT_POLL_MS);
        let newest = self.control_plane().watch_keys(&self.key_prefix(), revision, time);
        let newest = newest.unwrap_or(revision);
        // The call has failed, or an older replica hasn't waited.
        if newest <= revision {
            self.control.pause_unless_killed(Duration::from_millis(*GANG_POLL_MS.start()));
        }
        newest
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

/// Returns the pause in a wait for the other members. A short wait stays short, and a long one
/// costs few calls.
pub(super) fn pause_since(began_ms: u64) -> Duration {
    let pause_ms = (boottime_ms() - began_ms) / GANG_POLL_SHARE;
    Duration::from_millis(pause_ms.clamp(*GANG_POLL_MS.start(), *GANG_POLL_MS.end()))
}

/// Returns an error after which the task isn't tried again.
pub(super) fn refusal(reason: String) -> SetupError {
    SetupError::new(exit_code::USAGE, reason)
}
