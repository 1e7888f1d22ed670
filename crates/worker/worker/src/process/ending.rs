//! Stores what an attempt has written, after its process has ended.

use std::path::Path;

use raftgrid_proto::outputs::artifact_of_recording;
use raftgrid_proto::task_types::TRAIN;
use raftgrid_proto::v1::Task;

use super::control::Control;
use super::redaction::Redaction;
use super::stage::Staged;
use super::task_data::SetupError;
use crate::control_plane::control_plane_of;
use crate::executor::{Exit, LeaseId};
use crate::files::leftovers::Leftovers;
use crate::files::logs::AttemptLog;
use crate::files::outputs::{Outputs, ProgramEnd};
use crate::files::task_files::TaskFiles;
use crate::files::undeclared::{self, Written, listed};
use crate::limits::{UNDECLARED_AFTER_FAILURE_BYTES_MAX, UNDECLARED_BYTES_MAX};
use crate::sandbox::plan::OWN_HOME;
use crate::shared::Shared;

pub(super) struct Ending<'a> {
    pub(super) shared: &'a Shared,
    pub(super) lease: &'a LeaseId,
    pub(super) task: &'a Task,
    pub(super) control: &'a Control,
    pub(super) log: &'a AttemptLog,
    pub(super) redaction: &'a Redaction,
    pub(super) staged: &'a Staged,
    pub(super) files: &'a TaskFiles<'a>,
    pub(super) leftovers: &'a Leftovers,
    /// The home folder that the task had in place of the real one.
    pub(super) own_home: Option<&'a Path>,
}

impl Ending<'_> {
    /// A program that has succeeded fails if its files can't be kept. Returns whether all are.
    pub(super) fn store(&self, exit: &mut Exit) -> bool {
        let has_succeeded = exit.code == 0;
        let end = match (has_succeeded, exit.complete) {
            (false, _) => ProgramEnd::Failed,
            (true, false) => ProgramEnd::Stopped,
            (true, true) => ProgramEnd::Finished,
        };
        if end != ProgramEnd::Finished && !self.staged.stays_at_site {
            self.store_recordings();
        }
        let stored = self.store_outputs(end);
        let mut declared =
            Vec::from_iter(self.task.get_spec().checkpoints.iter().map(|it| it.path.clone()));
        if stored.is_ok() {
            declared.extend(self.staged.context.outputs.iter().cloned());
        }
        let kept = self.keep_undeclared(&declared, end == ProgramEnd::Finished);
        let has_all_files = kept.is_ok();
        let kept_folder = kept.as_ref().cloned().unwrap_or_default();
        match stored.and_then(|ids| self.check_inputs().and(kept).map(|_| ids)) {
            _ if !has_succeeded => {}
            Ok(artifact_ids) => exit.output_artifacts = artifact_ids,
            Err(error) => {
                *exit = Exit { complete: exit.complete && !self.control.stopped(), ..error.exit() };
            }
        }
        exit.kept_folder = kept_folder;
        has_all_files
    }

    fn outputs(&self) -> Outputs<'_> {
        Outputs {
            control_plane: &self.shared.control_plane,
            exits: &self.shared.exits,
            lease: self.lease,
            task: self.task,
            transfers: &self.shared.table.transfers,
            scratch: &self.shared.config.dir,
            control: self.control,
            log: self.log,
            files: self.files,
            leftovers: self.leftovers,
            folder: &self.staged.folder,
        }
    }

    /// Returns the ids of their artifacts.
    fn store_outputs(&self, end: ProgramEnd) -> Result<Vec<String>, SetupError> {
        if self.staged.context.outputs.is_empty() {
            return Ok(Vec::new());
        }
        // Any task of a training or a gang may write an output. The cluster checks that one has.
        let is_alone = self.task.task_type != TRAIN && !self.task.has_gang_place();
        self.outputs().store(self.task.get_spec(), end, end != ProgramEnd::Failed && is_alone)
    }

    /// Stores the dumps of the flight recorders, with one try.
    fn store_recordings(&self) {
        let Some(files) = &self.staged.rank_files else { return };
        let control_plane = control_plane_of(&self.shared.control_plane, self.lease);
        for rank in files.all_ranks().map(|it| it.rank) {
            let Some(mut dump) = files.recorder.dump(rank) else { continue };
            let name = artifact_of_recording(&self.lease.task_id, rank);
            if !self.control.has_lease() || control_plane.put_artifact(&name, &mut dump).is_err() {
                return;
            }
            let line = format!("[raftgrid: {name} has the flight recorder of rank {rank}]\n");
            self.log.append(line.as_bytes());
        }
    }

    fn check_inputs(&self) -> Result<(), SetupError> {
        let Some(input) = self.staged.inputs.iter().find(|input| input.was_changed()) else {
            return Ok(());
        };
        let why = format!("a task has changed the input {}; copy it to change it", input.name());
        Err(SetupError::new(1, why))
    }

    /// Returns the folder of this worker that has some of the files, or "".
    fn keep_undeclared(&self, declared: &[String], is_final: bool) -> Result<String, SetupError> {
        let mut written = self.written(declared);
        if !written.is_empty() && !self.staged.stays_at_site && self.control.has_lease() {
            let budget =
                if is_final { UNDECLARED_BYTES_MAX } else { UNDECLARED_AFTER_FAILURE_BYTES_MAX };
            written = undeclared::store(&self.outputs(), written, budget);
        }
        if written.is_empty() {
            return Ok(String::new());
        }
        let names = self.redaction.apply(&listed(written.iter().map(|file| file.name.display())));
        let node = &self.shared.config.node_id;
        let kept = self.shared.left_files.keep(self.task, self.files, &written);
        let line = match &kept {
            Ok(folder) => format!("kept {names} on node {node}, in {}", folder.display()),
            Err(error) => format!("failed to keep {names} on node {node}: {error}"),
        };
        self.log.append(format!("\nraftgrid: {line}\n").as_bytes());
        kept.map(|folder| folder.display().to_string())
            .map_err(|_| SetupError::new(raftgrid_proto::exit_code::DATA, line))
    }

    fn written(&self, declared: &[String]) -> Vec<Written> {
        let folder = &self.staged.folder;
        let found = self.leftovers.undeclared(self.files, folder, declared).into_iter();
        let mut written = Vec::from_iter(found.map(|(name, bytes)| Written {
            path: folder.join(&name),
            name,
            bytes,
        }));
        if let Some(home) = self.own_home {
            let mut found = Leftovers::default().undeclared(self.files, home, &[]);
            // Programs keep their settings and caches there.
            found.retain(|(name, _)| !name.as_os_str().as_encoded_bytes().starts_with(b"."));
            written.extend(found.into_iter().map(|(name, bytes)| Written {
                path: home.join(&name),
                name: Path::new(OWN_HOME).join(name),
                bytes,
            }));
        }
        written
    }
}
