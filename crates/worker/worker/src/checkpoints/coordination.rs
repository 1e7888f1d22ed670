//! Runs the coordinator on the first member, and carries out its actions.

use std::collections::BTreeSet;

use raftgrid_checkpoints::core::coordinator::{Action, Commit, Coordinator};
use raftgrid_checkpoints::core::messages::{Plan, Report};
use raftgrid_checkpoints::core::paths;
use raftgrid_os::clock::boottime_ms;
use raftgrid_proto::checkpoints::snapshots_name;
use raftgrid_proto::limits::SNAPSHOT_CHUNKS_MAX;
use raftgrid_proto::v1::{CheckpointUpdate_oneof_kind as Update, SnapshotCommit};

use super::attempt::CheckpointAttempt;
use super::mailbox::Mailbox;
use super::upload::ChunkStore;
use crate::control_plane::ControlPlaneError;

pub(super) struct Coordination<'a> {
    attempt: CheckpointAttempt<'a>,
    coordinator: Coordinator,
    store: ChunkStore,
    notes: BTreeSet<String>,
    /// The warning that the cluster has.
    warning: Option<String>,
    has_refused: bool,
}

impl<'a> Coordination<'a> {
    pub(super) fn new(
        attempt: CheckpointAttempt<'a>,
        coordinator: Coordinator,
        store: ChunkStore,
    ) -> Self {
        Self {
            attempt,
            coordinator,
            store,
            notes: BTreeSet::new(),
            warning: None,
            has_refused: false,
        }
    }

    /// Makes one step with this member's own report. Returns the plan, once the others can read it.
    pub(super) fn step(
        &mut self,
        mailbox: &mut Mailbox,
        own: &Report,
        lost: &BTreeSet<u32>,
    ) -> Result<Option<Plan>, ControlPlaneError> {
        if self.has_refused {
            return Err(ControlPlaneError::StaleLease("the task was refused".to_owned()));
        }
        mailbox.read_reports(|rank, report| self.coordinator.receive(rank, report))?;
        self.coordinator.receive(0, own);
        for action in self.coordinator.step(boottime_ms(), lost) {
            self.act(action);
        }
        let Some(plan) = self.coordinator.plan() else { return Ok(None) };
        Ok(mailbox.send_plan(plan)?.then(|| plan.clone()))
    }

    fn act(&mut self, action: Action) {
        match action {
            Action::Commit(commit) => match self.commit(&commit) {
                Ok(()) => self.coordinator.committed(commit),
                // No later snapshot can be smaller.
                Err(ControlPlaneError::Invalid(why)) if commit.is_final => {
                    self.act(Action::Refuse(format!("failed to store the folder: {why}")));
                }
                Err(error) => {
                    let warning = self.coordinator.not_committed(boottime_ms(), &error.to_string());
                    self.act(warning);
                }
            },
            // If this fails, the next commit deletes the chunks.
            Action::Discard => drop(self.attempt.update(Update::discard(true))),
            Action::Warn(text) if self.warning.as_ref() != Some(&text) => {
                self.warning = Some(text.clone());
                self.attempt.warn(text);
            }
            Action::Note(text) if self.notes.insert(text.clone()) => {
                self.attempt.say(&format!("warning: {text}"));
                // The log has it in any case.
                let _ = self.attempt.update(Update::note(text));
            }
            Action::Warn(_) | Action::Note(_) => {}
            Action::Refuse(reason) => self.has_refused = self.attempt.refuse(reason),
        }
    }

    fn commit(&mut self, commit: &Commit) -> Result<(), ControlPlaneError> {
        let Commit { ref manifest, has_new_checkpoint, is_final } = *commit;
        let chunk_artifacts = Vec::from_iter(manifest.chunk_ids());
        if chunk_artifacts.len() > SNAPSHOT_CHUNKS_MAX {
            return Err(ControlPlaneError::Invalid(format!(
                "the folder has more than {SNAPSHOT_CHUNKS_MAX} chunks; keep fewer checkpoints"
            )));
        }
        let commit = SnapshotCommit {
            manifest_artifact: self.store.put(&manifest.to_bytes())?.artifact_id,
            chunk_artifacts,
            newest: manifest.newest.as_deref().map(paths::shown).unwrap_or_default().to_owned(),
            has_new_checkpoint,
            is_final,
            tree_bytes: manifest.total_bytes(),
            ..SnapshotCommit::default()
        };
        let status = self.attempt.update(Update::commit(commit))?.take_status();
        if has_new_checkpoint {
            self.warning = None;
        }
        let what = if has_new_checkpoint { &status.newest } else { "the folder" };
        self.attempt.say(&format!(
            "{what} is stored in {}@{}",
            snapshots_name(&status.owner),
            status.version
        ));
        Ok(())
    }
}
