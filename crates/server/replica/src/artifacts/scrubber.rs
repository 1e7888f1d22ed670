//! The scrubber finds missing and corrupt fragments and repairs them.
//!
//! Each replica checks that it has its own fragments and copies, and reads all of them once a day.
//! The leader also restores redundancy: it gives each committed artifact as many fragments as the
//! current voters allow. The scrubber has one thread, and pauses between repairs, so that it does
//! not slow other work down.

mod retries;

use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use crossbeam::channel::{Receiver, RecvTimeoutError, Sender, bounded};
use raftgrid_os::clock::Clock;
use raftgrid_proto::v1::{ArtifactRow, ArtifactState};
use raftgrid_raft_driver::Role;
use raftgrid_state_machine::views;
use slog::{info, warn};

use self::retries::Retries;
use crate::artifacts::copies::COPY;
use crate::artifacts::decode::fragment_digest;
use crate::artifacts::rereplicate::{Rereplication, shortage};
use crate::artifacts::store::{ArtifactFiles, Artifacts, coding_of, digest_of};
use crate::limits::{
    REPAIR_BYTES_PER_MS, REPAIR_PAUSE_MS_MAX, REPAIR_ROWS_MAX, REPAIR_SCAN_AGAIN_MS,
    REPAIR_SCAN_MS, SCRUB_AGAIN_MS, SCRUB_BYTES_PER_LOOK, SCRUB_FIRST_MS,
};
use crate::ports::CallError;

/// The artifact id at which the next scan continues. 0: it starts again.
#[derive(Debug, Default)]
struct Cursor(u64);

/// How much of a file a check reads.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Depth {
    Footer,
    Content,
}

pub(crate) struct Scrubber {
    rereplication: Rereplication,
    clock: Arc<dyn Clock>,
    /// Scan for artifacts that lack redundancy.
    redundancy: Cursor,
    /// Scan for fragments that are missing on this disk.
    presence: Cursor,
    /// Earliest start of the next scan for missing fragments.
    presence_next_ms: u64,
    /// Scan that reads every fragment on this disk.
    content: Cursor,
    /// Earliest start of the next scan that reads fragments.
    content_next_ms: u64,
    /// For the files on this disk.
    repairs: Retries,
    /// For the redundancy of artifacts.
    restorations: Retries,
}

/// Starts the thread. It ends when the sender is dropped.
pub(crate) fn start(mut scrubber: Scrubber) -> (Sender<()>, JoinHandle<()>) {
    let (stop, stopped) = bounded::<()>(0);
    let thread = std::thread::Builder::new()
        .name("scrubber".to_owned())
        .spawn(move || {
            let mut last_cause = None;
            while pause(&stopped, REPAIR_SCAN_MS) {
                let cause = scrubber.scan(&stopped).err().map(|error| error.to_string());
                if let Some(new) = cause.as_ref().filter(|_| cause != last_cause) {
                    warn!(
                        scrubber.rereplication.logger,
                        "failed to scan the artifacts";
                        "cause" => new
                    );
                }
                last_cause = cause;
            }
        })
        .expect("a thread can be started while the process boots");
    (stop, thread)
}

/// Waits for `ms`. Returns false if the thread must end.
fn pause(stopped: &Receiver<()>, ms: u64) -> bool {
    stopped.recv_timeout(Duration::from_millis(ms)) == Err(RecvTimeoutError::Timeout)
}

/// Pauses in proportion to the bytes that a repair has moved.
fn throttle(stopped: &Receiver<()>, bytes: u64) {
    pause(stopped, (bytes / REPAIR_BYTES_PER_MS).min(REPAIR_PAUSE_MS_MAX));
}

impl Scrubber {
    pub(crate) fn new(rereplication: Rereplication, clock: Arc<dyn Clock>) -> Self {
        Self {
            rereplication,
            redundancy: Cursor::default(),
            presence: Cursor::default(),
            presence_next_ms: 0,
            content: Cursor::default(),
            content_next_ms: clock.monotonic_ms() + SCRUB_FIRST_MS,
            repairs: Retries::default(),
            restorations: Retries::default(),
            clock,
        }
    }

    fn artifacts(&self) -> &Arc<Artifacts> {
        &self.rereplication.artifacts
    }

    /// Continues each scan by one step. Fails if a scan can't read the rows. A repair that fails is
    /// only logged, and stops nothing.
    fn scan(&mut self, stopped: &Receiver<()>) -> Result<(), CallError> {
        let reported = self.repair_reported(stopped);
        let missing = self.repair_missing(stopped);
        let verified = self.verify_content(stopped);
        let restored = self.restore_redundancy(stopped);
        let now = self.clock.monotonic_ms();
        self.repairs.expire(now);
        self.restorations.expire(now);
        reported.and(missing).and(verified).and(restored)
    }

    /// Returns the committed rows for which `wanted` is true among the next `REPAIR_ROWS_MAX` rows,
    /// and moves the cursor past them.
    fn next_rows(
        &self,
        cursor: &mut Cursor,
        mut wanted: impl FnMut(&ArtifactRow) -> bool,
    ) -> Result<Vec<ArtifactRow>, CallError> {
        let (rows, _) = self.artifacts().views.view();
        let mut found = Vec::new();
        let mut visited = 0;
        let mut last = None;
        views::artifact_rows_from(rows.as_ref(), cursor.0, |row| {
            visited += 1;
            last = Some(row.artifact_id);
            if row.state == ArtifactState::ARTIFACT_COMMITTED && wanted(&row) {
                found.push(row);
            }
            visited < REPAIR_ROWS_MAX
        })?;
        cursor.0 = last.filter(|_| visited == REPAIR_ROWS_MAX).map_or(0, |last| last + 1);
        Ok(found)
    }

    /// Returns the next rows of artifacts of which this replica has a fragment or a copy.
    fn next_own_rows(&self, cursor: &mut Cursor) -> Result<Vec<ArtifactRow>, CallError> {
        let node = self.artifacts().node;
        self.next_rows(cursor, |row| row.receipts.iter().any(|receipt| receipt.node_id == node))
    }

    /// Repairs the files that a reader found to be corrupt, or that a scan failed to repair.
    fn repair_reported(&mut self, stopped: &Receiver<()>) -> Result<(), CallError> {
        for artifact_id in self.artifacts().corrupt.list() {
            match self.artifacts().committed(artifact_id) {
                Ok(row) => self.check(&row, Depth::Content, stopped),
                // The artifact was deleted.
                Err(CallError::NotFound(_)) => self.artifacts().corrupt.forget(artifact_id),
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Repairs fragments and copies whose files are missing.
    fn repair_missing(&mut self, stopped: &Receiver<()>) -> Result<(), CallError> {
        let now = self.clock.monotonic_ms();
        if self.presence.0 == 0 && now < self.presence_next_ms {
            return Ok(());
        }
        let mut cursor = std::mem::take(&mut self.presence);
        let rows = self.next_own_rows(&mut cursor)?;
        if cursor.0 == 0 {
            self.presence_next_ms = now + REPAIR_SCAN_AGAIN_MS;
        }
        self.presence = cursor;
        for row in rows {
            self.check(&row, Depth::Footer, stopped);
        }
        Ok(())
    }

    /// Reads the next `SCRUB_BYTES_PER_LOOK` bytes of fragments and copies, and repairs the corrupt
    /// ones.
    fn verify_content(&mut self, stopped: &Receiver<()>) -> Result<(), CallError> {
        if self.content.0 == 0 {
            let now = self.clock.monotonic_ms();
            if now < self.content_next_ms {
                return Ok(());
            }
            self.content_next_ms = now + SCRUB_AGAIN_MS;
        }
        let mut cursor = std::mem::take(&mut self.content);
        let rows = self.next_own_rows(&mut cursor)?;
        self.content = cursor;
        let mut bytes = 0;
        for row in rows {
            if bytes >= SCRUB_BYTES_PER_LOOK {
                self.content = Cursor(row.artifact_id);
                break;
            }
            bytes += row.total_bytes;
            self.check(&row, Depth::Content, stopped);
        }
        Ok(())
    }

    /// Checks this replica's files of the artifact, and repairs them if necessary. After a failure,
    /// the metrics count the artifact, and later scans try again.
    fn check(&mut self, row: &ArtifactRow, depth: Depth, stopped: &Receiver<()>) {
        let id = row.artifact_id;
        if !self.repairs.is_due(id, self.clock.monotonic_ms()) {
            return;
        }
        let outcome = match self.is_intact(row, depth) {
            // The content may still be corrupt, so a reader's report must stay.
            Ok(true) if depth == Depth::Footer => return,
            Ok(true) => Ok(()),
            Ok(false) => self.repair(row, stopped),
            Err(error) => Err(error),
        };
        if let Err(error) = outcome {
            warn!(
                self.rereplication.logger,
                "failed to repair a fragment";
                "artifact" => id,
                "cause" => %error
            );
            self.artifacts().corrupt.note(id);
            self.repairs.note_failure(id, self.clock.monotonic_ms());
        } else {
            self.artifacts().corrupt.forget(id);
            self.repairs.forget(id);
        }
    }

    /// Returns whether this replica has all its fragments and copies of the artifact. A file that
    /// can't be read counts as lost.
    fn is_intact(&self, row: &ArtifactRow, depth: Depth) -> Result<bool, CallError> {
        let coding = coding_of(row)?;
        let node = self.artifacts().node;
        for receipt in row.receipts.iter().filter(|receipt| receipt.node_id == node) {
            let (fragment, digest) = match coding {
                Some(_) => (receipt.fragment, fragment_digest(row, receipt.fragment)?),
                None => (COPY, digest_of(row)?),
            };
            let number = ArtifactFiles::from_row(row).number(fragment);
            let Ok(reader) = self.artifacts().files.open_fragment(row.artifact_id, number) else {
                return Ok(false);
            };
            if reader.digest() != digest || (depth == Depth::Content && reader.verify().is_err()) {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Replaces this replica's fragment or copy of the artifact.
    fn repair(&self, row: &ArtifactRow, stopped: &Receiver<()>) -> Result<(), CallError> {
        self.artifacts().proposals.disk_space.check()?;
        // The row may have changed during earlier repairs.
        let row = match self.artifacts().committed(row.artifact_id) {
            Ok(row) => row,
            Err(CallError::NotFound(_)) => return Ok(()),
            Err(error) => return Err(error),
        };
        let node = self.artifacts().node;
        let own = row
            .receipts
            .iter()
            .find(|receipt| receipt.node_id == node)
            .map(|receipt| receipt.fragment);
        let Some(fragment) = own else { return Ok(()) };
        let bytes = match coding_of(&row)? {
            Some(coding) => {
                let writer = self.artifacts().rebuild_fragment(&row, coding, fragment)?;
                let bytes = writer.total_bytes();
                let number = ArtifactFiles::from_row(&row).number(fragment);
                self.artifacts().files.keep(writer, row.artifact_id, number)?;
                bytes
            }
            None => self.artifacts().fetch(&row)?.total_bytes(),
        };
        info!(
            self.rereplication.logger,
            "fragment repaired";
            "artifact" => row.artifact_id,
            "fragment" => fragment
        );
        throttle(stopped, bytes);
        Ok(())
    }

    /// On the leader: gives artifacts the redundancy that the current voters allow.
    fn restore_redundancy(&mut self, stopped: &Receiver<()>) -> Result<(), CallError> {
        let Some(keepers) = self.stable_keepers()? else {
            self.redundancy = Cursor::default();
            return Ok(());
        };
        let mut cursor = std::mem::take(&mut self.redundancy);
        let rows =
            self.next_rows(&mut cursor, |row| matches!(shortage(row, &keepers), Ok(Some(_))))?;
        self.redundancy = cursor;
        for row in rows {
            if self.stable_keepers()?.as_ref() != Some(&keepers) {
                break;
            }
            let id = row.artifact_id;
            if !self.restorations.is_due(id, self.clock.monotonic_ms()) {
                continue;
            }
            if let Err(error) = self.rereplication.restore(id, &keepers) {
                warn!(
                    self.rereplication.logger,
                    "failed to restore redundancy";
                    "artifact" => id,
                    "cause" => %error
                );
                self.restorations.note_failure(id, self.clock.monotonic_ms());
            }
            // An attempt that fails may also have read the whole artifact.
            throttle(stopped, row.total_bytes);
        }
        Ok(())
    }

    /// Returns the keepers if this replica leads and no membership change is under way. Such a
    /// change moves the fragments itself, for the voters that it leads to.
    fn stable_keepers(&self) -> Result<Option<Vec<u64>>, CallError> {
        let status = self.artifacts().handle.status();
        if status.role != Role::Leader || !status.conf.voters_outgoing.is_empty() {
            return Ok(None);
        }
        let keepers = self.artifacts().keepers()?;
        Ok(status.conf.voters.iter().all(|voter| keepers.contains(voter)).then_some(keepers))
    }
}

#[cfg(test)]
mod tests;
