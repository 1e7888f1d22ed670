//! Runs the coordinator on the first member, and carries out its actions.

use std::collections::BTreeSet;

use raftgrid_checkpoints::core::coordinator::{Action, Commit, Coordinator};
use raftgrid_checkpoints::core::member::Member;
use raftgrid_checkpoints::core::messages::Plan;
use raftgrid_os::clock::boottime_ms;
use raftgrid_proto::checkpoints::snapshots_name;
use raftgrid_proto::v1::{CheckpointUpdate_oneof_kind as Update, SnapshotCommit};
use raftgrid_trees::{KnownPages, TransferError, paths};

use super::attempt::CheckpointAttempt;
use super::mailbox::Mailbox;
use super::step_times::StepTimes;
use super::upload::Uplink;
use crate::control_plane::ControlPlaneError;

pub(super) struct Coordination<'a> {
    attempt: CheckpointAttempt<'a>,
    coordinator: Coordinator,
    uplink: Uplink,
    /// Those of the last commit.
    pages: KnownPages,
    /// Of this member's report that the coordinator has.
    own_revision: u64,
    notes: BTreeSet<String>,
    /// The warning that the cluster has.
    warning: Option<String>,
    has_refused: bool,
    /// When the newest order was made.
    ordered_ms: u64,
    /// The longest pause of the program since the last checkpoint.
    pause_ms: u64,
}

impl<'a> Coordination<'a> {
    pub(super) fn new(attempt: CheckpointAttempt<'a>, coordinator: Coordinator) -> Self {
        Self {
            attempt,
            coordinator,
            uplink: Uplink::new(attempt),
            pages: KnownPages::default(),
            own_revision: 0,
            notes: BTreeSet::new(),
            warning: None,
            has_refused: false,
            ordered_ms: boottime_ms(),
            pause_ms: 0,
        }
    }

    /// Makes one step with this member's own report. Returns the plan, once the others can read it.
    pub(super) fn step(
        &mut self,
        mailbox: &mut Mailbox,
        own: &Member,
        lost: &BTreeSet<u32>,
        step_times: &mut StepTimes,
    ) -> Result<Option<&Plan>, ControlPlaneError> {
        if self.has_refused {
            return Err(ControlPlaneError::StaleLease("the task was refused".to_owned()));
        }
        mailbox.read_reports(|rank, report| self.coordinator.receive(rank, report))?;
        if std::mem::replace(&mut self.own_revision, own.revision()) != own.revision() {
            self.coordinator.receive(0, own.report());
        }
        self.pause_ms = self.pause_ms.max(step_times.take_pause_ms());
        for action in self.coordinator.step(boottime_ms(), lost) {
            self.act(action);
        }
        let plan = self.coordinator.plan();
        mailbox.send_plan(plan).map(|()| plan)
    }

    pub(super) fn note_order(&mut self, ordered_ms: u64) {
        self.ordered_ms = ordered_ms;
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
        let Commit { ref tree, has_new_checkpoint, is_final } = *commit;
        // After a failure, the cluster may delete the new pages.
        let mut pages = std::mem::take(&mut self.pages);
        let control = self.attempt.control;
        let pace =
            |_: u64| if control.is_killed() { Err(TransferError::Cancelled) } else { Ok(()) };
        let commit = SnapshotCommit {
            manifest_artifact: self.uplink.writer(&pace).root(tree, &mut pages)?,
            is_tree: true,
            newest: tree.newest.as_deref().map(paths::shown).unwrap_or_default().to_owned(),
            has_new_checkpoint,
            is_final,
            tree_bytes: tree.total_bytes(),
            age_ms: boottime_ms() - self.ordered_ms,
            pause_ms: self.pause_ms,
            ..SnapshotCommit::default()
        };
        let status = self.attempt.update(Update::commit(commit))?.take_status();
        self.pages = pages;
        if has_new_checkpoint {
            self.warning = None;
            self.pause_ms = 0;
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
