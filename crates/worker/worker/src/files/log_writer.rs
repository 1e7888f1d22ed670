//! Sends the log of an attempt to the cluster while it grows.
//!
//! Little output goes inline, in a command. More goes as an artifact, which also replaces the
//! inline bytes before it. Only an open lease can write, so the report waits for the last bytes.

use std::io::{self, Cursor, Read, Seek, SeekFrom};
use std::time::Duration;

use crossbeam::channel::{Receiver, RecvTimeoutError};
use raftgrid_proto::limits::{LOG_INLINE_BYTES_MAX, LOG_PIECE_BYTES_MAX, LOG_WRITE_BYTES_MAX};
use raftgrid_proto::v1::{LogExtent, LogWrite};

use super::logs::{AttemptLog, LogPart};
use crate::control_plane::{ControlPlaneError, ReadSeek};
use crate::limits::{LOG_INLINE_END_BYTES, LOG_INTERVAL, LOG_KEPT_BYTES};
use crate::process::control::Control;

/// Leaves room for the end of a log, which goes inline if the cluster takes no artifact.
const INLINE_BYTES: u64 = LOG_INLINE_BYTES_MAX / 2;
const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// The client has tried each of these uploads for many seconds.
const UPLOAD_RETRIES: u32 = 2;
/// Their pauses outlast an election, and end before the lease of a killed attempt does.
const END_RETRIES: u32 = 15;

type Sent<T = ()> = Result<T, ControlPlaneError>;

/// The calls with which one attempt writes its log.
pub(crate) trait LogTarget {
    fn put_artifact(&self, body: &mut dyn ReadSeek) -> Sent<u64>;
    fn write(&self, write: &LogWrite) -> Sent<LogExtent>;
}

pub(crate) struct LogWriter<'a, T> {
    log: &'a AttemptLog,
    control: &'a Control,
    target: T,
    /// What the cluster has confirmed.
    stored: LogExtent,
    /// A write without an answer. It is repeated, so that its artifact isn't uploaded again.
    unconfirmed: Option<LogWrite>,
}

impl<'a, T: LogTarget> LogWriter<'a, T> {
    pub(crate) fn new(log: &'a AttemptLog, control: &'a Control, target: T) -> Self {
        Self { log, control, target, stored: LogExtent::default(), unconfirmed: None }
    }

    /// Sends new output until the sender of `ended` is dropped.
    pub(crate) fn follow(&mut self, ended: &Receiver<()>) {
        let runs_after = |time| ended.recv_timeout(time) == Err(RecvTimeoutError::Timeout);
        while runs_after(LOG_INTERVAL) {
            let goal = self.log.total_bytes();
            // After an error, the next turn or `finish` tries again.
            while self.stored.end < goal
                && runs_after(Duration::ZERO)
                && self.send_next(INLINE_BYTES).is_ok()
            {}
        }
    }

    /// Sends the rest. If the time to stop is over, or the cluster takes no artifact, it sends only
    /// the end.
    ///
    /// A cluster in the middle of an upgrade takes no write. Then this returns the id of an
    /// artifact with the log, for the report.
    pub(crate) fn finish(mut self) -> Option<u64> {
        if self.send_rest().is_ok() {
            self.log.shorten_file(LOG_KEPT_BYTES);
            return None;
        }
        match self.send_end() {
            Err(ControlPlaneError::Unimplemented(_) | ControlPlaneError::Precondition(_))
                if self.stored.end == 0 =>
            {
                let end = self.last(LOG_PIECE_BYTES_MAX - MARK_BYTES_MAX);
                self.target.put_artifact(&mut Cursor::new(marked(end))).ok()
            }
            Ok(()) | Err(_) => None,
        }
    }

    fn send_rest(&mut self) -> Sent {
        let total = self.log.total_bytes();
        let mut failed_uploads = 0;
        // An upload may wait for the replica on the machine that its gang has lost.
        let inline_max =
            if self.control.is_hurried() { INLINE_BYTES } else { LOG_INLINE_END_BYTES };
        while self.stored.end < total || total - self.stored.inline_from > inline_max {
            if !self.control.has_lease() || self.control.is_killed() {
                return Err(ControlPlaneError::Unavailable("the task was stopped".to_owned()));
            }
            match self.send_next(inline_max) {
                // The report would have to wait as long as a write.
                Err(ControlPlaneError::Unavailable(_)) if self.unconfirmed.is_some() => {
                    std::thread::sleep(RETRY_PAUSE);
                }
                Err(ControlPlaneError::Unavailable(_))
                    if self.stored.end < total && failed_uploads < UPLOAD_RETRIES =>
                {
                    failed_uploads += 1;
                }
                sent => sent?,
            }
        }
        Ok(())
    }

    /// The last lines say why a task has ended, so they are worth a gap before them.
    fn send_end(&mut self) -> Sent {
        let total = self.log.total_bytes();
        let mut offset = self.stored.end.max(total.saturating_sub(INLINE_BYTES));
        let mut retries = 0..END_RETRIES;
        while offset < total && self.control.has_lease() {
            let part = self.log.read(offset, LOG_WRITE_BYTES_MAX as u64);
            let end = part.end();
            match self.target.write(&inline(part)) {
                Err(ControlPlaneError::Unavailable(_)) if retries.next().is_some() => {
                    std::thread::sleep(RETRY_PAUSE);
                }
                written => {
                    self.stored = written?;
                    offset = end;
                }
            }
        }
        Ok(())
    }

    /// Makes one write. It is an artifact if the log has more than `inline_max` bytes after its
    /// last one.
    fn send_next(&mut self, inline_max: u64) -> Sent {
        let write = match self.unconfirmed.take() {
            Some(write) => write,
            None if self.log.total_bytes() - self.stored.inline_from > inline_max => {
                self.upload(self.next_piece())?
            }
            None => inline(self.log.read(self.stored.end, LOG_WRITE_BYTES_MAX as u64)),
        };
        let stored = self.target.write(&write).inspect_err(|_| self.unconfirmed = Some(write))?;
        if stored == self.stored {
            return Err(ControlPlaneError::Internal("the log took no new byte".to_owned()));
        }
        self.stored = stored;
        Ok(())
    }

    /// Returns the inline bytes with what follows them, or only the latter if some are gone here.
    fn next_piece(&self) -> LogPart {
        let LogExtent { inline_from, end, .. } = self.stored;
        let piece = self.log.read(inline_from, LOG_PIECE_BYTES_MAX);
        if piece.offset == inline_from && piece.end() >= end {
            piece
        } else {
            self.log.read(end, LOG_PIECE_BYTES_MAX)
        }
    }

    fn upload(&self, piece: LogPart) -> Sent<LogWrite> {
        if piece.data.is_empty() {
            return Err(ControlPlaneError::Internal("the inline bytes are gone".to_owned()));
        }
        let artifact_id =
            self.target.put_artifact(&mut UntilKilled(Cursor::new(piece.data), self.control))?;
        Ok(LogWrite { offset: piece.offset, artifact_id, ..LogWrite::default() })
    }

    fn last(&self, bytes: u64) -> LogPart {
        self.log.read(self.log.total_bytes().saturating_sub(bytes), bytes)
    }
}

/// Ends an upload when the time to stop is over, so that the end of the log can still follow.
struct UntilKilled<'a>(Cursor<Vec<u8>>, &'a Control);

impl Read for UntilKilled<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.1.is_killed() { Err(io::Error::other("stopped")) } else { self.0.read(buffer) }
    }
}

impl Seek for UntilKilled<'_> {
    fn seek(&mut self, position: SeekFrom) -> io::Result<u64> {
        self.0.seek(position)
    }
}

const MARK_BYTES_MAX: u64 = 100;

/// Returns the bytes of the end of a log, with a line for what is missing before them.
fn marked(end: LogPart) -> Vec<u8> {
    match end.offset {
        0 => end.data,
        missing => [raftgrid_proto::logs::gap_line(missing).into_bytes(), end.data].concat(),
    }
}

fn inline(part: LogPart) -> LogWrite {
    LogWrite { offset: part.offset, data: part.data, ..LogWrite::default() }
}
