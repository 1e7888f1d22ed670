//! Whether this replica's disk has space left, as of the last check.
//!
//! A failed write ends the process, so a replica stops accepting data before the disk is full.
//! Proposals and uploads then fail with `Full`. Commands that free space are still accepted.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use raftgrid_proto::v1::Command;
use raftgrid_state_machine::is_allowed_when_full;

use crate::ports::CallError;

/// The result of the last disk check. Clones share it.
#[derive(Clone, Debug, Default)]
pub(crate) struct DiskSpace {
    low: Arc<AtomicBool>,
    free_bytes: Arc<AtomicU64>,
}

impl DiskSpace {
    /// Fails with `Full` if the disk is almost full.
    pub(crate) fn check(&self) -> Result<(), CallError> {
        if self.low.load(Ordering::Relaxed) {
            let why = "the disk of this replica is almost full (below disk.low_water_bytes); \
                       free space, or delete jobs and artifacts";
            return Err(CallError::Full(why.to_owned()));
        }
        Ok(())
    }

    /// Returns whether the disk is almost full, and its free bytes. Before the first check, these
    /// are false and 0.
    pub(crate) fn latest(&self) -> (bool, u64) {
        (self.low.load(Ordering::Relaxed), self.free_bytes.load(Ordering::Relaxed))
    }

    /// Stores the result of a check and returns whether the disk was almost full before.
    pub(crate) fn update(&self, free_bytes: u64, low: bool) -> bool {
        self.free_bytes.store(free_bytes, Ordering::Relaxed);
        self.low.swap(low, Ordering::Relaxed)
    }

    /// Fails with `Full` if the disk here is almost full, or those of so many replicas that the
    /// group lacks space. Accepts commands that free space.
    pub(crate) fn check_commands(
        &self,
        commands: &[Command],
        group_lacks_space: bool,
    ) -> Result<(), CallError> {
        if commands.iter().all(is_allowed_when_full) {
            return Ok(());
        }
        self.check()?;
        if group_lacks_space {
            let why = "the disks of too many replicas are almost full; free space there, or \
                       delete jobs and artifacts";
            return Err(CallError::Full(why.to_owned()));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use raftgrid_proto::v1::{
        Command_oneof_kind, CommitGradient, CommitModel, DeleteArtifact, SubmitTask,
    };

    #[test]
    fn on_a_full_disk_only_commands_that_free_space_are_accepted() {
        let disk_space = DiskSpace::default();
        let submit = Command {
            kind: Some(Command_oneof_kind::submit_task(SubmitTask::new())),
            ..Command::default()
        };
        let delete = Command {
            kind: Some(Command_oneof_kind::delete_artifact(DeleteArtifact::new())),
            ..Command::default()
        };
        let submits = [submit.clone()];
        let deletes = [delete.clone()];
        assert_eq!(disk_space.check_commands(&submits, false), Ok(()));
        assert!(matches!(disk_space.check_commands(&submits, true), Err(CallError::Full(_))));
        assert_eq!(disk_space.check_commands(&deletes, true), Ok(()));
        disk_space.low.store(true, Ordering::Relaxed);
        assert!(matches!(
            disk_space.check_commands(&[delete, submit], false),
            Err(CallError::Full(_))
        ));
        assert_eq!(disk_space.check_commands(&deletes, false), Ok(()));
        assert!(matches!(disk_space.check(), Err(CallError::Full(_))));
    }

    #[test]
    fn a_job_can_say_that_its_saves_are_not_stored() {
        let mut command = Command::new();
        command.mut_update_checkpoints().mut_update().set_warning("no space".to_owned());
        assert_eq!(DiskSpace::default().check_commands(&[command.clone()], true), Ok(()));
        command.mut_update_checkpoints().mut_update().mut_commit();
        assert!(DiskSpace::default().check_commands(&[command], true).is_err());
    }

    #[test]
    fn gradients_and_models_are_new_data() {
        let gradient = Command_oneof_kind::commit_gradient(CommitGradient::new());
        for kind in [gradient, Command_oneof_kind::commit_model(CommitModel::new())] {
            let command = Command { kind: Some(kind), ..Command::default() };
            assert!(matches!(
                DiskSpace::default().check_commands(&[command], true),
                Err(CallError::Full(_))
            ));
        }
    }
}
