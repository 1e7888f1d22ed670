//! Sends a snapshot to a peer: first the files, then the Raft message that names them.
//!
//! A broken stream is resumed where the peer's copy ends, as long as each attempt makes progress.
//! Raft learns the outcome exactly once, whatever happens. Each snapshot has its own thread, so a
//! slow peer delays nothing else.

use std::cell::Cell;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use futures::SinkExt;
use futures::executor::block_on;
use grpcio::{CallOption, Client, RpcStatusCode, WriteFlags};
use raftgrid_base::BoxError;
use raftgrid_grpc::answer::ask_now;
use raftgrid_grpc::sink::{OpenStream, RequestSink};
use raftgrid_grpc::wait::within;
use raftgrid_raft_driver::{Message, NodeId, Snapshot};
use raftgrid_transport_proto::{SnapshotChunk, SnapshotProgressRequest, SnapshotProgressResponse};
use slog::{Logger, info, warn};

use crate::address_book::AddressBook;
use crate::config::TransportConfig;
use crate::dialer::Dialer;
use crate::limits;
use crate::methods::{PEER_SNAPSHOT, PEER_SNAPSHOT_PROGRESS};
use crate::metrics::Metrics;
use crate::raft::RaftSlot;
use crate::snapshots::{SnapshotFile, SnapshotFiles, SnapshotSource};

/// Reports the outcome of a snapshot to Raft when it is dropped: a failure, unless `ok` was set.
pub(crate) struct SnapshotReport {
    raft_slot: RaftSlot,
    to: NodeId,
    sending: Arc<AtomicUsize>,
    ok: bool,
}

impl SnapshotReport {
    pub(crate) fn new(raft_slot: RaftSlot, to: NodeId, sending: Arc<AtomicUsize>) -> Self {
        Self { raft_slot, to, sending, ok: false }
    }
}

impl Drop for SnapshotReport {
    fn drop(&mut self) {
        self.sending.fetch_sub(1, Ordering::AcqRel);
        self.raft_slot.snapshot_sent(self.to, self.ok);
    }
}

/// Body of the thread that sends one snapshot.
pub(crate) fn send_snapshot(
    dialer: &Dialer,
    config: &TransportConfig,
    book: &AddressBook,
    files: &dyn SnapshotFiles,
    message: Message,
    metrics: &Metrics,
    mut report: SnapshotReport,
) {
    let to = message.to;
    let started = Instant::now();
    let raft_slot = report.raft_slot.clone();
    // The peer ignores the message of a deposed leader, and the new leader's snapshot would have to
    // wait for the end of this one. The status may show the new leadership a moment after its first
    // message.
    let led = Cell::new(None);
    let deposed = || {
        let term = raft_slot.leading_term();
        if led.get().is_none() {
            led.set(term);
        }
        led.get() != term
    };
    match transfer(dialer, config, book, files, &message, &deposed) {
        Ok(bytes) => {
            metrics.snapshot_bytes_out.inc_by(bytes);
            report.ok = true;
            let took_ms = u64::try_from(started.elapsed().as_millis()).unwrap_or(u64::MAX);
            info!(
                config.logger,
                "snapshot sent";
                "to" => to,
                "bytes" => bytes,
                "took_ms" => took_ms
            );
        }
        Err(error) => warn!(config.logger, "snapshot not sent"; "to" => to, "error" => %error),
    }
}

/// Why an attempt ended.
enum AttemptError {
    /// A retry cannot help: the files are unreadable, or the peer refused the snapshot.
    Final(String),
    /// A retry may continue where this attempt ended.
    Retry(String),
}

/// The position at which a stream begins: the number of complete files, and an offset in the next
/// one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Position {
    file: usize,
    offset: u64,
}

/// Makes attempts until the snapshot has arrived, the deadline has passed, or too many attempts in
/// a row made no progress. Returns the snapshot's size in bytes.
fn transfer(
    dialer: &Dialer,
    config: &TransportConfig,
    book: &AddressBook,
    files: &dyn SnapshotFiles,
    message: &Message,
    deposed: &dyn Fn() -> bool,
) -> Result<u64, BoxError> {
    let snapshot = message.snapshot.as_ref().ok_or("the message has no snapshot")?;
    // Keep the source open over all attempts, so that its files are not deleted.
    let mut source = files.open(&snapshot.name)?;
    let list = source.files();
    if list.is_empty() {
        return Err("the snapshot has no files".into());
    }
    let deadline = Instant::now() + config.snapshot_timeout;
    let mut furthest = None;
    let mut without_progress = 0;
    loop {
        let left = deadline.saturating_duration_since(Instant::now());
        let attempt =
            Attempt { dialer, config, book, message, snapshot, files: &list, left, deposed };
        let (start, outcome) = attempt.run(&mut *source);
        let why = match outcome {
            Ok(()) => return Ok(list.iter().map(|file| file.bytes).sum()),
            Err(AttemptError::Final(why)) => return Err(why.into()),
            Err(AttemptError::Retry(why)) => why,
        };
        let reached = start.map(|start| (start.file, start.offset));
        if reached > furthest {
            furthest = reached;
            without_progress = 0;
        }
        without_progress += 1;
        if without_progress >= limits::SNAPSHOT_TRIES || deadline <= Instant::now() {
            return Err(why.into());
        }
        // Wait longer each time. The peer accepts one stream at a time, and may not have noticed
        // yet that the last one is gone.
        std::thread::park_timeout(limits::SNAPSHOT_BACKOFF.delay(without_progress - 1));
    }
}

/// One stream.
struct Attempt<'a> {
    dialer: &'a Dialer,
    config: &'a TransportConfig,
    book: &'a AddressBook,
    message: &'a Message,
    snapshot: &'a Snapshot,
    files: &'a [SnapshotFile],
    left: Duration,
    /// Whether this replica no longer leads in the term of the message.
    deposed: &'a dyn Fn() -> bool,
}

impl Attempt<'_> {
    /// Returns the position at which the stream began, if there was one, and the outcome.
    fn run(&self, source: &mut dyn SnapshotSource) -> (Option<Position>, Result<(), AttemptError>) {
        let Some(address) = self.book.get(self.message.to) else {
            return (None, Err(AttemptError::Final("the peer's address is not known".to_owned())));
        };
        let client = Client::new(self.dialer.bulk_channel(self.message.to, &address));
        let start = match self.ask_progress(&client) {
            Ok(start) => start,
            Err(error) => return (None, Err(error)),
        };
        (Some(start.unwrap_or_default()), self.stream(&client, source, start))
    }

    /// Asks the peer how much of the snapshot it has. `None` means nothing.
    fn ask_progress(&self, client: &Client) -> Result<Option<Position>, AttemptError> {
        let mut request = SnapshotProgressRequest::new();
        request.set_hello(self.dialer.hello(&self.config.identity, self.message.to));
        request.set_index(self.snapshot.meta.index);
        request.set_term(self.snapshot.meta.term);
        request.set_snapshot(self.snapshot.name.clone());
        let option =
            CallOption::default().timeout(limits::SNAPSHOT_PROGRESS_TIMEOUT.min(self.left));
        let answer = ask_now(client, &PEER_SNAPSHOT_PROGRESS, &request, option);
        Ok(position_of(&answer.map_err(|error| attempt_error(&error))?, self.files))
    }

    fn stream(
        &self,
        client: &Client,
        source: &mut dyn SnapshotSource,
        start: Option<Position>,
    ) -> Result<(), AttemptError> {
        let option = CallOption::default().timeout(self.left);
        let (mut sender, receiver) =
            client.open_upload(&PEER_SNAPSHOT, option).map_err(|error| attempt_error(&error))?;
        let mut first = SnapshotChunk::new();
        first.set_hello(self.dialer.hello(&self.config.identity, self.message.to));
        first.set_message(self.message.data.to_vec());
        first.set_index(self.snapshot.meta.index);
        first.set_term(self.snapshot.meta.term);
        first.set_snapshot(self.snapshot.name.clone());
        first.set_resumed(start.is_some());
        let start = start.unwrap_or_default();
        if start != Position::default() {
            log_resumed(&self.config.logger, self.message.to, start);
        }
        let pace = Pace::new(self.config.snapshot_bytes_per_second);
        match send_files(&mut sender, source, self.files, first, start, &pace, self.deposed) {
            Err(SendError::Source(why)) => {
                sender.cancel();
                return Err(AttemptError::Final(why));
            }
            Err(SendError::Deposed) => {
                sender.cancel();
                return Err(AttemptError::Final("this replica no longer leads".to_owned()));
            }
            Err(SendError::Stalled) => {
                sender.cancel();
                return Err(AttemptError::Retry("the peer stopped accepting chunks".to_owned()));
            }
            // If the peer ended the call, the call's status says why.
            Ok(()) | Err(SendError::EndedByPeer) => {
                within(limits::SNAPSHOT_STALL, sender.close());
            }
        }
        // The peer's answer may arrive before the last send completes, so only the answer counts.
        match block_on(receiver) {
            Ok(_) => Ok(()),
            Err(error) => Err(attempt_error(&error)),
        }
    }
}

fn log_resumed(logger: &Logger, to: NodeId, start: Position) {
    info!(
        logger,
        "snapshot resumed";
        "to" => to,
        "files_done" => start.file,
        "offset" => start.offset
    );
}

/// Decides whether a retry may help.
fn attempt_error(error: &grpcio::Error) -> AttemptError {
    let why = error.to_string();
    match error {
        grpcio::Error::RpcFailure(status) => match status.code() {
            RpcStatusCode::INVALID_ARGUMENT
            | RpcStatusCode::FAILED_PRECONDITION
            | RpcStatusCode::INTERNAL => AttemptError::Final(why),
            _ => AttemptError::Retry(why),
        },
        _ => AttemptError::Retry(why),
    }
}

/// Finds the peer's position in our list of files. Returns `None` if the answer does not match the
/// list.
fn position_of(answer: &SnapshotProgressResponse, files: &[SnapshotFile]) -> Option<Position> {
    let file = files
        .iter()
        .position(|file| file.name == answer.get_file())
        .filter(|_| answer.get_known())?;
    let start = match answer.get_file_done() {
        true => Position { file: file + 1, offset: 0 },
        false => Position { file, offset: answer.get_offset() },
    };
    files.get(start.file).filter(|file| start.offset < file.bytes || start.offset == 0)?;
    Some(start)
}

/// Why sending ended before the last chunk.
enum SendError {
    /// The files are unreadable.
    Source(String),
    /// The peer ended the call.
    EndedByPeer,
    /// The peer stopped accepting chunks.
    Stalled,
    /// This replica no longer leads.
    Deposed,
}

fn send_files(
    sender: &mut RequestSink<SnapshotChunk>,
    source: &mut dyn SnapshotSource,
    files: &[SnapshotFile],
    first: SnapshotChunk,
    start: Position,
    pace: &Pace,
    deposed: &dyn Fn() -> bool,
) -> Result<(), SendError> {
    let mut chunk = first;
    let mut total = 0;
    for (number, file) in files.iter().enumerate().skip(start.file) {
        let mut offset = if number == start.file { start.offset } else { 0 };
        loop {
            if deposed() {
                return Err(SendError::Deposed);
            }
            let data = source
                .read(&file.name, offset, pace.chunk_bytes())
                .map_err(|error| SendError::Source(error.to_string()))?;
            if data.is_empty() && offset < file.bytes {
                return Err(SendError::Source(format!(
                    "{} has {offset} bytes instead of {}",
                    file.name, file.bytes
                )));
            }
            chunk.set_file(file.name.clone());
            chunk.set_offset(offset);
            chunk.set_crc32c(crc32c::crc32c(&data));
            offset += data.len() as u64;
            total += data.len() as u64;
            chunk.set_data(data);
            let done = offset >= file.bytes;
            chunk.set_last_of_file(done);
            chunk.set_last(done && number + 1 == files.len());
            let message = std::mem::take(&mut chunk);
            match within(limits::SNAPSHOT_STALL, sender.send((message, WriteFlags::default()))) {
                Some(Ok(())) => pace.wait(total),
                Some(Err(_)) => return Err(SendError::EndedByPeer),
                None => return Err(SendError::Stalled),
            }
            if done {
                break;
            }
        }
    }
    Ok(())
}

/// Limits the rate of a stream.
struct Pace {
    started: Instant,
    bytes_per_second: u64,
}

impl Pace {
    /// `bytes_per_second` of 0 means no limit.
    fn new(bytes_per_second: u64) -> Self {
        Self { started: Instant::now(), bytes_per_second }
    }

    /// Returns the size for a quarter of a second, so that a slow stream still shows progress.
    fn chunk_bytes(&self) -> usize {
        let share = usize::try_from(self.bytes_per_second / 4).unwrap_or(usize::MAX);
        match self.bytes_per_second {
            0 => limits::SNAPSHOT_CHUNK_BYTES_MAX,
            _ => share.clamp(limits::SNAPSHOT_CHUNK_BYTES_MIN, limits::SNAPSHOT_CHUNK_BYTES_MAX),
        }
    }

    /// Returns how long after the start `sent` bytes are allowed.
    fn due(&self, sent: u64) -> Duration {
        match self.bytes_per_second {
            0 => Duration::ZERO,
            rate => Duration::from_secs_f64(sent as f64 / rate as f64),
        }
    }

    fn wait(&self, sent: u64) {
        if let Some(early) = self.due(sent).checked_sub(self.started.elapsed()) {
            std::thread::sleep(early);
        }
    }
}

const _: () = assert!(limits::FRAME_BYTES_MAX >= limits::SNAPSHOT_CHUNK_BYTES_MAX);

#[cfg(test)]
mod tests {
    use super::*;

    fn files() -> Vec<SnapshotFile> {
        [("a", 10), ("b", 0), ("c", 5)]
            .map(|(name, bytes)| SnapshotFile { name: name.to_owned(), bytes })
            .to_vec()
    }

    fn answer(file: &str, offset: u64, file_done: bool) -> SnapshotProgressResponse {
        SnapshotProgressResponse {
            known: true,
            file: file.to_owned(),
            offset,
            file_done,
            ..Default::default()
        }
    }

    #[test]
    fn a_stream_resumes_at_the_peers_position_or_starts_over() {
        let at = |file, offset| Some(Position { file, offset });
        for (response, expected) in [
            (answer("a", 4, false), at(0, 4)),
            (answer("a", 10, true), at(1, 0)),
            (answer("b", 0, true), at(2, 0)),
            (answer("c", 5, true), None),
            (answer("x", 1, false), None),
            (answer("a", 11, false), None),
            (SnapshotProgressResponse::new(), None),
        ] {
            assert_eq!(position_of(&response, &files()), expected, "{response:?}");
        }
    }

    #[test]
    fn a_stream_never_runs_ahead_of_its_rate() {
        assert_eq!(Pace::new(1 << 20).due(3 << 20), Duration::from_secs(3));
        assert_eq!(Pace::new(0).due(u64::MAX), Duration::ZERO, "no limit");
    }

    #[test]
    fn a_slow_stream_sends_chunks_often_enough_not_to_look_stalled() {
        for rate in [1_u64, 4 * 1024, 1 << 20, 1 << 40] {
            let chunk = Pace::new(rate).chunk_bytes();
            assert!(
                (limits::SNAPSHOT_CHUNK_BYTES_MIN..=limits::SNAPSHOT_CHUNK_BYTES_MAX)
                    .contains(&chunk),
                "{rate}"
            );
        }
        assert_eq!(Pace::new(0).chunk_bytes(), limits::SNAPSHOT_CHUNK_BYTES_MAX);
        // Even at the lowest rate limit, sending a chunk takes less time than a stall.
        assert!(
            limits::SNAPSHOT_CHUNK_BYTES_MIN as u64 / limits::SNAPSHOT_BYTES_PER_SECOND_MIN
                < limits::SNAPSHOT_STALL.as_secs()
        );
    }
}
