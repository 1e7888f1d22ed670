//! Applies committed entries to the state machine and reports the results.
//!
//! The owner of the state machine runs the [`Applier`]. It also tracks the configuration as of the
//! applied index, because the state machine records the configuration together with the entry that
//! changed it.

use bytes::Bytes;

use super::ApplyTask;
use super::conf;
use crate::error::InvalidMembership;
use crate::pack::{UnpackError, unpack};
use crate::traits::StateMachine;
use crate::types::{ConfState, Entry, EntryKind, Index, InitialState, Snapshot, Term};
use raftgrid_base::mutant;

/// Why a committed entry cannot be applied. The replica must stop, because its state would differ
/// from that of the others.
#[derive(Debug, thiserror::Error)]
pub enum ApplyError {
    /// The entry cannot be unpacked.
    #[error("failed to apply entry {index}: {cause}")]
    Payloads { index: Index, cause: UnpackError },
    /// An entry was skipped or repeated.
    #[error("failed to apply entry {index}: the last applied entry is {applied}")]
    OutOfOrder {
        index: Index,
        /// Last applied index.
        applied: Index,
    },
    /// The state machine did not return one reply for each payload.
    #[error(
        "failed to apply entry {index}: the state machine returned {replies} replies to \
         {payloads} payloads"
    )]
    Replies { index: Index, replies: usize, payloads: usize },
}

/// An applied membership change, for the raft side.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AppliedChange {
    pub index: Index,
    pub kind: EntryKind,
    /// The encoded change.
    pub data: Bytes,
    /// The configuration after the change.
    pub conf: ConfState,
}

/// Progress of the apply side, for the raft side.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ApplyReport {
    /// Last applied index.
    pub index: Index,
    /// Membership changes among the applied entries, in order.
    pub changes: Vec<AppliedChange>,
    /// Whether a snapshot was installed. It then ends at `index`.
    pub restored: bool,
    /// Highest index that is durable in the tables.
    pub flushed: Index,
}

/// Result of an entry, for the callers that wait for it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// Replies to the payloads of a normal entry, in order.
    Normal(Vec<Bytes>),
    /// Whether a membership change was made, or why not.
    Change(Result<(), InvalidMembership>),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AppliedEntry {
    pub index: Index,
    pub term: Term,
    pub outcome: Outcome,
}

/// Applies entries and tracks the configuration as of the applied index.
#[derive(Debug)]
pub struct Applier {
    conf: ConfState,
    applied: Index,
}

impl Applier {
    /// Starts at the applied index found at boot.
    pub(super) fn new(initial: &InitialState) -> Self {
        Self { conf: initial.conf.clone(), applied: initial.applied }
    }

    /// Returns the last applied index.
    pub fn applied(&self) -> Index {
        self.applied
    }

    /// Applies entries, which must follow the applied index without gaps.
    pub fn entries<M: StateMachine>(
        &mut self,
        machine: &mut M,
        entries: &[Entry],
    ) -> Result<(ApplyReport, Vec<AppliedEntry>), ApplyError> {
        let mut changes = Vec::new();
        let mut outcomes = Vec::with_capacity(entries.len());
        let mut rest = entries;
        while let Some(first) = rest.first() {
            let normal = rest.iter().take_while(|e| e.kind == EntryKind::Normal).count();
            if normal > 0 {
                let (head, tail) = rest.split_at(normal);
                self.normal(machine, head, &mut outcomes)?;
                rest = tail;
            } else {
                self.change(machine, first, &mut changes, &mut outcomes)?;
                rest = &rest[1..];
            }
        }
        Ok((
            ApplyReport {
                index: self.applied,
                changes,
                restored: false,
                flushed: machine.flushed(),
            },
            outcomes,
        ))
    }

    /// Replaces the state with that of an installed snapshot.
    pub fn restore<M: StateMachine>(
        &mut self,
        machine: &mut M,
        snapshot: &Snapshot,
    ) -> ApplyReport {
        machine.restore(snapshot);
        assert_eq!(
            machine.applied(),
            (snapshot.meta.index, snapshot.meta.term),
            "the restored tables are at the position of the snapshot"
        );
        self.applied = snapshot.meta.index;
        self.conf = snapshot.meta.conf.clone();
        ApplyReport {
            index: self.applied,
            changes: Vec::new(),
            restored: true,
            flushed: machine.flushed(),
        }
    }

    /// Runs a task of the core. Returns `None` for `BuildSnapshot`: the caller starts that with its
    /// own callback.
    pub fn run<M: StateMachine>(
        &mut self,
        machine: &mut M,
        task: &ApplyTask,
    ) -> Result<Option<(ApplyReport, Vec<AppliedEntry>)>, ApplyError> {
        match task {
            ApplyTask::Entries(entries) => self.entries(machine, entries).map(Some),
            ApplyTask::Restore(snapshot) => Ok(Some((self.restore(machine, snapshot), Vec::new()))),
            ApplyTask::BuildSnapshot => Ok(None),
        }
    }

    fn step_to(&mut self, index: Index) -> Result<(), ApplyError> {
        if index != self.applied + 1 {
            return Err(ApplyError::OutOfOrder { index, applied: self.applied });
        }
        self.applied = index;
        Ok(())
    }

    fn normal<M: StateMachine>(
        &mut self,
        machine: &mut M,
        entries: &[Entry],
        outcomes: &mut Vec<AppliedEntry>,
    ) -> Result<(), ApplyError> {
        let mut committed = Vec::with_capacity(entries.len());
        for entry in entries {
            self.step_to(entry.index)?;
            let payloads = unpack(&entry.data)
                .map_err(|cause| ApplyError::Payloads { index: entry.index, cause })?;
            committed.push(crate::traits::Committed {
                index: entry.index,
                term: entry.term,
                payloads,
            });
        }
        let mut replies = machine.apply(&committed).into_iter();
        for entry in &committed {
            let replies = replies.next().unwrap_or_default();
            if replies.len() != entry.payloads.len() {
                let index = entry.index;
                let payloads = entry.payloads.len();
                return Err(ApplyError::Replies { index, replies: replies.len(), payloads });
            }
            outcomes.push(AppliedEntry {
                index: entry.index,
                term: entry.term,
                outcome: Outcome::Normal(replies),
            });
        }
        Ok(())
    }

    /// Applies a membership change. An invalid change leaves the configuration as it is, and the
    /// raft side gets no report of it.
    fn change<M: StateMachine>(
        &mut self,
        machine: &mut M,
        entry: &Entry,
        changes: &mut Vec<AppliedChange>,
        outcomes: &mut Vec<AppliedEntry>,
    ) -> Result<(), ApplyError> {
        self.step_to(entry.index)?;
        let before = mutant::on("conf_of_before_recorded").then(|| self.conf.clone());
        let made = if mutant::on("empty_change_skipped") && entry.data.is_empty() {
            Err(InvalidMembership::Impossible("it is empty".to_owned()))
        } else {
            conf::after_entry(&self.conf, entry)
        };
        if let Ok(conf) = &made {
            self.conf = conf.clone();
            let index = entry.index;
            let kind = entry.kind;
            let data = entry.data.clone();
            changes.push(AppliedChange { index, kind, data, conf: conf.clone() });
        }
        let recorded = before.as_ref().unwrap_or(&self.conf);
        machine.apply_membership(entry.index, entry.term, recorded, &entry.context);
        let outcome = Outcome::Change(made.map(|_| ()));
        outcomes.push(AppliedEntry { index: entry.index, term: entry.term, outcome });
        Ok(())
    }
}
