//! The scrubber finds missing and corrupt fragments and repairs them.
//!
//! Each replica checks that it has its own fragments and copies, and reads all of them once a day.
//! The leader also restores redundancy: it gives each committed artifact as many fragments as the
//! current voters allow. The scrubber has one thread, and pauses between repairs, so that it does
//! not slow other work down.

use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use crossbeam::channel::{bounded, Receiver, RecvTimeoutError, Sender};
use raftgrid_artifacts::FragmentError;
use raftgrid_driver::Role;
use raftgrid_manifest::views;
use raftgrid_proto::v1::{ArtifactRow, ArtifactState};
use slog::{info, warn};

use crate::artifacts::copies::COPY;
use crate::artifacts::decode::fragment_digest;
use crate::artifacts::rereplicate::{shortage, Rereplication};
use crate::artifacts::store::{coding_of, digest_of, ArtifactFiles, Artifacts};
use crate::clock::Clock;
use crate::limits::{
    RECYCLED_AGE_MS, REPAIR_BYTES_PER_MS, REPAIR_PAUSE_MS_MAX, REPAIR_RETRY_MS, REPAIR_ROWS_MAX, REPAIR_SCAN_MS,
    SCRUB_AGAIN_MS, SCRUB_BYTES_PER_LOOK,
};
use crate::ports::CallError;

/// The artifact id at which the next scan continues. 0: it starts again.
#[derive(Debug, Default)]
struct Cursor(u64);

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
    /// Start of the current or last scan that reads fragments.
    content_started_ms: Option<u64>,
    /// When unused recycled files are deleted next.
    recycled_next_ms: Option<u64>,
    /// The last logged error, so that it is logged only once.
    last_error: String,
}

/// Starts the thread. It ends when the sender is dropped.
pub(crate) fn start(mut scrubber: Scrubber) -> (Sender<()>, JoinHandle<()>) {
    let (stop, stopped) = bounded::<()>(0);
    let thread = std::thread::Builder::new()
        .name("scrubber".to_owned())
        .spawn(move || {
            let mut wait_ms = REPAIR_SCAN_MS;
            while pause(&stopped, wait_ms) {
                wait_ms = if scrubber.scan(&stopped) { REPAIR_SCAN_MS } else { REPAIR_RETRY_MS };
            }
        })
        .expect("a thread can be started while the process boots");
    (stop, thread)
}

/// Waits for `ms`. Returns false if the thread must end.
fn pause(stopped: &Receiver<()>, ms: u64) -> bool {
    stopped.recv_timeout(Duration::from_millis(ms)) == Err(RecvTimeoutError::Timeout)
}

/// Pauses in proportion to the repaired bytes.
fn throttle(stopped: &Receiver<()>, bytes: u64) {
    pause(stopped, (bytes / REPAIR_BYTES_PER_MS).min(REPAIR_PAUSE_MS_MAX));
}

impl Scrubber {
    pub(crate) fn new(rereplication: Rereplication, clock: Arc<dyn Clock>) -> Self {
        Self {
            rereplication,
            clock,
            redundancy: Cursor::default(),
            presence: Cursor::default(),
            presence_next_ms: 0,
            content: Cursor::default(),
            content_started_ms: None,
            recycled_next_ms: None,
            last_error: String::new(),
        }
    }

    fn artifacts(&self) -> &Arc<Artifacts> {
        &self.rereplication.artifacts
    }

    /// Continues each scan by one step. Returns false if something could not be repaired.
    fn scan(&mut self, stopped: &Receiver<()>) -> bool {
        self.age_recycled_files();
        let reported = self.repair_reported(stopped);
        let scanned = self
            .repair_missing(stopped)
            .and_then(|()| self.verify_content(stopped))
            .and_then(|()| self.restore_redundancy(stopped));
        match reported.and(scanned) {
            Ok(()) => {
                self.last_error.clear();
                true
            }
            Err(error) => {
                let error = error.to_string();
                if self.last_error != error {
                    warn!(self.rereplication.logger, "failed to restore redundancy"; "cause" => &error);
                    self.last_error = error;
                }
                false
            }
        }
    }

    fn age_recycled_files(&mut self) {
        let now = self.clock.monotonic_ms();
        if now >= *self.recycled_next_ms.get_or_insert(now + RECYCLED_AGE_MS) {
            self.recycled_next_ms = Some(now + RECYCLED_AGE_MS);
            self.artifacts().files.age_recycled_files();
        }
    }

    /// Returns the committed rows for which `wanted` is true among the next `REPAIR_ROWS_MAX` rows,
    /// and moves the cursor past them.
    fn next_rows(
        &self,
        cursor: &mut Cursor,
        mut wanted: impl FnMut(&ArtifactRow) -> bool,
    ) -> Result<Vec<ArtifactRow>, CallError> {
        let (rows, _) = self.artifacts().views.view();
        let (mut found, mut visited, mut last) = (Vec::new(), 0, None);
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

    /// Repairs the files that a reader found to be corrupt, or that a scan failed to repair. If a
    /// repair fails, the others are still tried, and the next scan tries it again.
    fn repair_reported(&self, stopped: &Receiver<()>) -> Result<(), CallError> {
        let mut last = Ok(());
        for artifact_id in self.artifacts().corrupt.list() {
            let repaired = match self.artifacts().committed(artifact_id) {
                Ok(row) => self.is_intact(&row, true).and_then(|intact| match intact {
                    true => Ok(()),
                    false => self.repair(&row, stopped),
                }),
                // The artifact was deleted.
                Err(CallError::NotFound(_)) => Ok(()),
                Err(error) => Err(error),
            };
            if repaired.is_ok() {
                self.artifacts().corrupt.forget(artifact_id);
            }
            last = repaired.and(last);
        }
        last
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
            self.presence_next_ms = now + REPAIR_RETRY_MS;
        }
        self.presence = cursor;
        // `repair_reported` has just tried these. Another failure here would stop the later scans.
        let reported = self.artifacts().corrupt.list();
        let mut last = Ok(());
        for row in rows {
            if !reported.contains(&row.artifact_id) && !self.is_intact(&row, false)? {
                // If a repair fails, the others are still tried.
                last = self.repair_or_report(&row, stopped).and(last);
            }
        }
        last
    }

    /// Reads the next `SCRUB_BYTES_PER_LOOK` bytes of fragments and copies, and repairs the corrupt
    /// ones.
    fn verify_content(&mut self, stopped: &Receiver<()>) -> Result<(), CallError> {
        let now = self.clock.monotonic_ms();
        let started = *self.content_started_ms.get_or_insert(now);
        if self.content.0 == 0 && now < started + SCRUB_AGAIN_MS {
            return Ok(());
        }
        if self.content.0 == 0 {
            self.content_started_ms = Some(now);
        }
        let mut cursor = std::mem::take(&mut self.content);
        let rows = self.next_own_rows(&mut cursor)?;
        self.content = cursor;
        let mut bytes = 0;
        let mut last = Ok(());
        for row in rows {
            if bytes >= SCRUB_BYTES_PER_LOOK {
                self.content = Cursor(row.artifact_id);
                return last;
            }
            bytes += row.total_bytes;
            if !self.is_intact(&row, true)? {
                last = self.repair_or_report(&row, stopped).and(last);
            }
        }
        last
    }

    /// Returns whether this replica has all its fragments and copies of the artifact. Reads every
    /// byte if `read` is set, otherwise only the footers.
    fn is_intact(&self, row: &ArtifactRow, read: bool) -> Result<bool, CallError> {
        let coding = coding_of(row)?;
        let node = self.artifacts().node;
        for receipt in row.receipts.iter().filter(|receipt| receipt.node_id == node) {
            let (fragment, digest) = match coding {
                Some(_) => (receipt.fragment, fragment_digest(row, receipt.fragment)?),
                None => (COPY, digest_of(row)?),
            };
            let number = ArtifactFiles::from_row(row).number(fragment);
            let intact = match self.artifacts().files.open_fragment(row.artifact_id, number) {
                Ok(reader) if reader.digest() != digest => false,
                Ok(reader) if read => match reader.verify() {
                    Ok(()) => true,
                    Err(FragmentError::Corrupt { .. } | FragmentError::Io { .. }) => false,
                    Err(error) => return Err(CallError::from(error)),
                },
                Ok(_) => true,
                Err(FragmentError::NotFound { .. } | FragmentError::Corrupt { .. }) => false,
                Err(error) => return Err(CallError::from(error)),
            };
            if !intact {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Like `repair`. After a failure, the metrics count the artifact, and each scan tries again.
    fn repair_or_report(&self, row: &ArtifactRow, stopped: &Receiver<()>) -> Result<(), CallError> {
        self.repair(row, stopped).inspect_err(|_| self.artifacts().corrupt.note(row.artifact_id))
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
        let own = row.receipts.iter().find(|receipt| receipt.node_id == node).map(|receipt| receipt.fragment);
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
        info!(self.rereplication.logger, "fragment repaired"; "artifact" => row.artifact_id, "fragment" => fragment);
        throttle(stopped, bytes);
        Ok(())
    }

    /// On the leader: gives artifacts the redundancy that the current voters allow.
    fn restore_redundancy(&mut self, stopped: &Receiver<()>) -> Result<(), CallError> {
        let Some(voters) = self.stable_voters()? else {
            self.redundancy = Cursor::default();
            return Ok(());
        };
        let mut cursor = std::mem::take(&mut self.redundancy);
        let rows = self.next_rows(&mut cursor, |row| matches!(shortage(row, &voters), Ok(Some(_))))?;
        self.redundancy = cursor;
        let mut last = Ok(());
        for row in rows {
            if self.stable_voters()?.as_ref() != Some(&voters) {
                return last;
            }
            match self.rereplication.restore(row.artifact_id, &voters) {
                Ok(_) => throttle(stopped, row.total_bytes),
                Err(error) => last = Err(error),
            }
        }
        last
    }

    /// Returns the voters if this replica leads and no membership change is under way. A membership
    /// change moves the fragments itself, for the voters that it leads to.
    fn stable_voters(&self) -> Result<Option<Vec<u64>>, CallError> {
        let status = self.artifacts().handle.status();
        if status.role != Role::Leader || !status.conf.voters_outgoing.is_empty() {
            return Ok(None);
        }
        let staying = self.artifacts().staying_voters()?;
        Ok((staying.len() == status.conf.voters.len()).then_some(staying))
    }
}

#[cfg(test)]
mod tests;
