//! Garbage collection: deletes the files of artifacts that the rows no longer need. Each replica
//! collects on a thread of its own, which follows the change feed.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread::JoinHandle;

use crossbeam::channel::{Receiver, Sender, bounded};
use protobuf::Message;
use raftgrid_fragments::{FragmentStore, generation_of};
use raftgrid_proto::v1::{ArtifactRow, ArtifactState};
use raftgrid_state_machine::{Change, Table, views};
use slog::{Logger, warn};

use crate::limits::FEED_BYTES_MIN;
use crate::log::change_feed::{ChangeFeed, Cursor, Since, feed_bytes};
use crate::log::views::Views;

/// Deletes files of this replica.
pub(crate) struct ArtifactGc {
    pub files: FragmentStore,
    pub change_feed: ChangeFeed,
    pub views: Arc<dyn Views>,
    pub logger: Logger,
}

/// Ends the thread when it is dropped.
pub(crate) struct GcStop(
    #[allow(dead_code, reason = "the thread ends when this sender is gone")] Sender<()>,
);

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
                    for change in
                        event.changes.iter().filter(|change| change.table == Table::Artifact)
                    {
                        gc.handle_change(change);
                    }
                }
            }
        }
    }
}

/// Returns whether the change makes files unnecessary. A new or deleted row doesn't.
fn may_free_files(change: &Change) -> bool {
    let frees =
        |row: ArtifactRow| row.state == ArtifactState::ARTIFACT_DELETING || row.generation > 0;
    change.table == Table::Artifact
        && change
            .value
            .as_deref()
            .is_some_and(|row| ArtifactRow::parse_from_bytes(row).is_ok_and(frees))
}

impl ArtifactGc {
    fn handle_change(&self, change: &Change) {
        let Some(artifact_id) = change.key.as_slice().try_into().ok().map(u64::from_be_bytes)
        else {
            return;
        };
        let Some(value) = &change.value else {
            // A fragment that was being stored may have arrived after the first deletion.
            return self.delete(artifact_id);
        };
        let Ok(row) = ArtifactRow::parse_from_bytes(value) else { return };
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
                warn!(
                    self.logger,
                    "failed to delete a fragment";
                    "artifact" => row.artifact_id,
                    "cause" => %error
                );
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
            warn!(
                self.logger,
                "failed to delete an artifact";
                "artifact" => artifact_id,
                "cause" => %error
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use raftgrid_state_machine::keys;

    use super::*;
    use crate::test_fixture::{TestRows, logger};
    use crate::timer::Timer;
    use raftgrid_os::clock::ManualClock;

    fn collector(folder: &tempfile::TempDir) -> GcLoop {
        GcLoop::new(ArtifactGc {
            files: FragmentStore::open(&folder.path().join("artifacts")).unwrap(),
            change_feed: ChangeFeed::new(0, Timer::new(Arc::new(ManualClock::default()))),
            views: Arc::new(TestRows::default()),
            logger: logger(),
        })
    }

    fn store_fragment(files: &FragmentStore, artifact_id: u64) {
        let mut writer = files.create().unwrap();
        writer.write(b"fragment").unwrap();
        writer.finish(None, None).unwrap();
        files.keep(writer, artifact_id, 0).unwrap();
    }

    fn deleted(artifact_id: u64) -> Change {
        Change { table: Table::Artifact, key: keys::number(artifact_id), value: None }
    }

    fn put(artifact_id: u64, state: ArtifactState, generation: u64) -> Change {
        let row = ArtifactRow { artifact_id, state, generation, ..ArtifactRow::default() };
        Change { value: row.write_to_bytes().ok(), ..deleted(artifact_id) }
    }

    #[test]
    fn only_deletions_and_later_generations_wake_the_collector() {
        assert!(!may_free_files(&put(1, ArtifactState::ARTIFACT_BEGUN, 0)));
        assert!(!may_free_files(&put(1, ArtifactState::ARTIFACT_COMMITTED, 0)));
        assert!(may_free_files(&put(1, ArtifactState::ARTIFACT_COMMITTED, 1)));
        assert!(may_free_files(&put(1, ArtifactState::ARTIFACT_DELETING, 0)));
        assert!(!may_free_files(&Change {
            table: Table::Job,
            ..put(1, ArtifactState::ARTIFACT_DELETING, 0)
        }));
    }

    #[test]
    fn a_fragment_that_arrives_during_the_deletion_is_deleted_too() {
        let folder = tempfile::tempdir().unwrap();
        let mut gc_loop = collector(&folder);
        for (position, change) in
            [(8, put(7, ArtifactState::ARTIFACT_DELETING, 0)), (9, deleted(7))]
        {
            store_fragment(&gc_loop.gc.files, 7);
            gc_loop.gc.change_feed.publish(position, vec![change]);
            gc_loop.round();
            assert!(gc_loop.gc.files.artifacts().unwrap().is_empty());
        }
    }
}
