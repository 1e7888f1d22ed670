//! Garbage collection: deletes the files of artifacts that the rows no longer need. Each replica
//! collects on a thread of its own, which follows the change feed.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use crossbeam::channel::{bounded, Receiver, RecvTimeoutError, Sender};
use protobuf::Message;
use raftgrid_artifacts::{generation_of, FragmentStore};
use raftgrid_manifest::{views, Change, Table};
use raftgrid_proto::v1::{ArtifactRow, ArtifactState};
use slog::{warn, Logger};

use crate::limits::{FEED_BYTES_MIN, GC_PAUSE_MS};
use crate::log::change_feed::{feed_bytes, ChangeFeed, Cursor, Since};
use crate::log::views::Views;

/// Deletes files of this replica.
pub(crate) struct ArtifactGc {
    pub files: FragmentStore,
    pub change_feed: ChangeFeed,
    pub views: Arc<dyn Views>,
    pub logger: Logger,
}

/// Ends the thread when it is dropped.
pub(crate) struct GcStop(#[allow(dead_code, reason = "the thread ends when this sender is gone")] Sender<()>);

/// Runs the collector whenever a change may have made files unnecessary.
pub(crate) struct GcLoop {
    gc: ArtifactGc,
    cursor: Cursor,
    woken: Receiver<()>,
}

/// Starts the thread.
pub(crate) fn start(mut gc_loop: GcLoop) -> (GcStop, JoinHandle<()>) {
    let (stop, stopped) = bounded(0);
    let thread = std::thread::Builder::new()
        .name("gc".to_owned())
        .spawn(move || gc_loop.run(&stopped))
        .expect("a thread can be started while the process boots");
    (GcStop(stop), thread)
}

impl GcLoop {
    /// Subscribes the collector to the change feed.
    pub(crate) fn new(gc: ArtifactGc) -> Self {
        let (wake, woken) = bounded(1);
        let ignored_bytes = AtomicUsize::new(0);
        gc.change_feed.subscribe(Box::new(move |changes| {
            let ignored = ignored_bytes.fetch_add(feed_bytes(changes), Ordering::Relaxed);
            let relevant = changes.is_empty() || changes.iter().any(may_free_files);
            // The feed keeps all changes until the collector has read them.
            if relevant || ignored >= FEED_BYTES_MIN / 2 {
                ignored_bytes.store(0, Ordering::Relaxed);
                // If the channel is full, the collector is already about to run.
                let _ = wake.try_send(());
            }
        }));
        Self { cursor: gc.change_feed.cursor(), gc, woken }
    }

    fn run(&mut self, stopped: &Receiver<()>) {
        loop {
            self.round();
            if stopped.recv_timeout(Duration::from_millis(GC_PAUSE_MS)) != Err(RecvTimeoutError::Timeout) {
                return;
            }
            crossbeam::channel::select! {
                recv(self.woken) -> wake => if wake.is_err() { return },
                recv(stopped) -> _ => return,
            }
        }
    }

    /// Returns whether something has changed since the last call.
    pub(crate) fn take_wake(&self) -> bool {
        self.woken.try_recv().is_ok()
    }

    /// Returns what `take_wake` would return.
    pub(crate) fn is_woken(&self) -> bool {
        !self.woken.is_empty()
    }

    /// Handles all changes since the last call.
    pub(crate) fn round(&mut self) {
        let gc = &self.gc;
        match gc.change_feed.since(&self.cursor) {
            Since::Compacted => {
                let (_, applied) = gc.views.view();
                self.cursor.seek(applied);
                gc.sweep();
            }
            Since::Events(events) => {
                for event in events {
                    for change in event.changes.iter().filter(|change| change.table == Table::Artifact) {
                        gc.handle_change(&change.key, change.value.as_deref());
                    }
                }
            }
        }
    }
}

/// Returns whether `handle_change` may delete a file. A new artifact frees none, and each round of
/// a train job makes several.
fn may_free_files(change: &Change) -> bool {
    let frees = |row: ArtifactRow| row.state == ArtifactState::ARTIFACT_DELETING || row.generation > 0;
    change.table == Table::Artifact
        && change.value.as_deref().is_none_or(|row| ArtifactRow::parse_from_bytes(row).is_ok_and(frees))
}

impl ArtifactGc {
    fn handle_change(&self, key: &[u8], value: Option<&[u8]>) {
        let Some(artifact_id) = key.try_into().ok().map(u64::from_be_bytes) else { return };
        let row = match value.map(ArtifactRow::parse_from_bytes) {
            None => return self.delete(artifact_id),
            Some(Err(_)) => return,
            Some(Ok(row)) => row,
        };
        match row.state {
            ArtifactState::ARTIFACT_DELETING => self.delete(artifact_id),
            ArtifactState::ARTIFACT_COMMITTED => self.delete_older_generations(&row),
            ArtifactState::ARTIFACT_BEGUN => {}
        }
    }

    /// Deletes the files of generations below the row's. Files of a higher generation stay: its
    /// commit is not applied here yet.
    fn delete_older_generations(&self, row: &ArtifactRow) {
        if row.generation == 0 {
            return;
        }
        let Ok(numbers) = self.files.fragments(row.artifact_id) else { return };
        for number in numbers.into_iter().filter(|number| generation_of(*number) < row.generation) {
            if let Err(error) = self.files.remove_fragment(row.artifact_id, number) {
                warn!(self.logger, "failed to delete a fragment"; "artifact" => row.artifact_id, "cause" => %error);
            }
        }
    }

    /// Compares all files with the rows: at the start, and when the change feed has dropped events.
    fn sweep(&self) {
        let Ok(on_disk) = self.files.artifacts() else { return };
        let (rows, position) = self.views.view();
        for artifact_id in on_disk {
            let unneeded = match views::artifact_row(rows.as_ref(), artifact_id) {
                Ok(Some(row)) => {
                    if row.state == ArtifactState::ARTIFACT_COMMITTED {
                        self.delete_older_generations(&row);
                    }
                    row.state == ArtifactState::ARTIFACT_DELETING
                }
                // An id above the applied position belongs to an upload that is not applied here
                // yet.
                Ok(None) => artifact_id < position,
                Err(_) => false,
            };
            if unneeded {
                self.delete(artifact_id);
            }
        }
    }

    fn delete(&self, artifact_id: u64) {
        if let Err(error) = self.files.remove(artifact_id) {
            warn!(self.logger, "failed to delete an artifact"; "artifact" => artifact_id, "cause" => %error);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_deletions_and_later_generations_wake_the_collector() {
        let put = |state: ArtifactState, generation: u64| {
            let value = ArtifactRow { state, generation, ..ArtifactRow::default() }.write_to_bytes().ok();
            Change { table: Table::Artifact, key: Vec::new(), value }
        };
        assert!(!may_free_files(&put(ArtifactState::ARTIFACT_BEGUN, 0)));
        assert!(!may_free_files(&put(ArtifactState::ARTIFACT_COMMITTED, 0)));
        assert!(may_free_files(&put(ArtifactState::ARTIFACT_COMMITTED, 1)));
        assert!(may_free_files(&put(ArtifactState::ARTIFACT_DELETING, 0)));
        assert!(may_free_files(&Change { table: Table::Artifact, key: Vec::new(), value: None }));
        assert!(!may_free_files(&Change { table: Table::Job, key: Vec::new(), value: None }));
    }
}
