//! Receives a snapshot. Every chunk is checked. The whole snapshot is verified and durable before
//! Raft gets the message that names it.
//!
//! When a stream breaks, the received part is kept, and the sender's next stream of the same
//! snapshot continues after the last verified byte. A stream of any other snapshot, or a restart,
//! discards it.

use futures::TryStreamExt;
use grpcio::{RequestStream, RpcStatus, RpcStatusCode};
use parking_lot::Mutex;
use raftgrid_base::BoxError;
use raftgrid_grpc::request::receive_error;
use raftgrid_grpc::request::status;
use raftgrid_grpc::wait::within;
use raftgrid_raft_driver::{Index, Message, NodeId, Term};
use raftgrid_store::limits::{FILE_NAME_BYTES_MAX, SNAPSHOT_FILES_MAX};
use raftgrid_transport_proto::{SnapshotChunk, SnapshotProgressRequest, SnapshotProgressResponse};

use crate::handshake::PeerIdentity;
use crate::limits;
use crate::metrics::Metrics;
use crate::snapshots::{SnapshotFiles, SnapshotSink};

/// Identifies a transfer.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Transfer {
    from: NodeId,
    index: Index,
    term: Term,
    /// The sender's name for the snapshot.
    name: String,
}

/// Holds the state of the only snapshot that can be received at a time.
#[derive(Default)]
pub(crate) struct IncomingSnapshot(Mutex<State>);

#[derive(Default)]
enum State {
    #[default]
    Empty,
    /// A stream is open, or has broken and the receiving thread has not noticed yet.
    Running(Transfer),
    /// The received part of a snapshot after its stream broke.
    Kept(Inbound),
}

impl IncomingSnapshot {
    /// Marks the transfer as running. Returns the part that was kept of the previous transfer, if
    /// any.
    fn begin(&self, transfer: &Transfer) -> (Running<'_>, Option<Inbound>) {
        let kept = match std::mem::replace(&mut *self.0.lock(), State::Running(transfer.clone())) {
            State::Kept(inbound) => Some(inbound),
            State::Empty | State::Running(_) => None,
        };
        (Running(self), kept)
    }

    /// Returns how much of the requested snapshot is here.
    ///
    /// # Errors
    /// UNAVAILABLE while the previous stream has not ended, because the position is not final yet.
    /// Answering "nothing" instead would make the peer send the whole snapshot again.
    pub(crate) fn progress(
        &self,
        from: NodeId,
        request: &SnapshotProgressRequest,
    ) -> Result<SnapshotProgressResponse, RpcStatus> {
        let name = request.get_snapshot().to_owned();
        let transfer =
            Transfer { from, index: request.get_index(), term: request.get_term(), name };
        let mut answer = SnapshotProgressResponse::new();
        match &*self.0.lock() {
            State::Running(running) if *running == transfer => return Err(still_receiving()),
            State::Kept(Inbound { transfer: kept, position: Some(position), .. })
                if *kept == transfer =>
            {
                answer.set_known(true);
                answer.set_file(position.file.clone());
                answer.set_offset(position.bytes);
                answer.set_file_done(position.done);
            }
            State::Empty | State::Running(_) | State::Kept(_) => {}
        }
        Ok(answer)
    }
}

/// Marks the transfer as running until it is dropped. `keep` stores the received part for a
/// resumption.
struct Running<'a>(&'a IncomingSnapshot);

impl Running<'_> {
    fn keep(self, inbound: Inbound) {
        *self.0.0.lock() = State::Kept(inbound);
    }
}

impl Drop for Running<'_> {
    fn drop(&mut self) {
        let mut state = self.0.0.lock();
        if matches!(*state, State::Running(_)) {
            *state = State::Empty;
        }
    }
}

/// Why a stream failed.
enum ReceiveError {
    /// The next stream can resume the snapshot.
    Broken(RpcStatus),
    /// The received part is useless.
    Refused(RpcStatus),
}

/// Receives a whole stream. Returns the Raft message with the staged snapshot, and the snapshot's
/// index.
pub(crate) fn receive(
    caller: &PeerIdentity,
    files: &dyn SnapshotFiles,
    metrics: &Metrics,
    incoming: &IncomingSnapshot,
    stream: &mut RequestStream<SnapshotChunk>,
) -> Result<(Message, Index), RpcStatus> {
    let mut chunk = next(stream)?;
    let from = caller.check(chunk.hello.as_ref())?;
    let index = chunk.get_index();
    let term = chunk.get_term();
    if index == 0 || term == 0 || chunk.get_message().is_empty() {
        return Err(refused("the first chunk has no message, index or term"));
    }
    if chunk.get_snapshot().len() > limits::SNAPSHOT_NAME_BYTES_MAX {
        return Err(refused("the snapshot's name is too long"));
    }
    let data = chunk.take_message();
    let transfer = Transfer { from, index, term, name: chunk.take_snapshot() };
    // If the kept part belongs to another transfer, it is discarded here.
    let (running, kept) = incoming.begin(&transfer);
    let mut inbound = if chunk.get_resumed() {
        kept.filter(|inbound| inbound.transfer == transfer).ok_or_else(nothing_kept)?
    } else {
        drop(kept);
        Inbound::new(transfer, files.begin(index, term).map_err(failed)?)
    };
    if let Err(error) = inbound.take_all(chunk, metrics, stream) {
        return Err(match error {
            ReceiveError::Broken(status) => {
                running.keep(inbound);
                status
            }
            ReceiveError::Refused(status) => status,
        });
    }
    let snapshot = inbound.sink.finish().map_err(failed)?;
    Ok((
        Message { to: caller.local_node(), from, data: data.into(), snapshot: Some(snapshot) },
        index,
    ))
}

fn next(stream: &mut RequestStream<SnapshotChunk>) -> Result<SnapshotChunk, RpcStatus> {
    match within(limits::SNAPSHOT_STALL, stream.try_next()) {
        Some(Ok(Some(chunk))) => Ok(chunk),
        Some(Ok(None)) => Err(status(
            RpcStatusCode::DATA_LOSS,
            "failed to receive the snapshot: the stream ended before its last chunk",
        )),
        Some(Err(error)) => Err(receive_error("the snapshot", &error)),
        None => Err(status(
            RpcStatusCode::CANCELLED,
            "failed to receive the snapshot: no chunk arrived in time",
        )),
    }
}

/// How far a transfer has come.
struct FilePosition {
    file: String,
    /// Bytes that were verified and written.
    bytes: u64,
    done: bool,
}

struct Inbound {
    transfer: Transfer,
    sink: Box<dyn SnapshotSink>,
    position: Option<FilePosition>,
    files: usize,
}

impl Inbound {
    fn new(transfer: Transfer, sink: Box<dyn SnapshotSink>) -> Self {
        Self { transfer, sink, position: None, files: 0 }
    }

    fn take_all(
        &mut self,
        first: SnapshotChunk,
        metrics: &Metrics,
        stream: &mut RequestStream<SnapshotChunk>,
    ) -> Result<(), ReceiveError> {
        let mut chunk = first;
        loop {
            metrics.snapshot_bytes_in.inc_by(chunk.get_data().len() as u64);
            if self.take(chunk)? {
                break;
            }
            chunk = next(stream).map_err(ReceiveError::Broken)?;
        }
        // Wait until the sender has closed its side. If the answer came first, the sender would see
        // a broken stream.
        match within(limits::SNAPSHOT_STALL, stream.try_next()) {
            Some(Ok(None)) => Ok(()),
            _ => Err(ReceiveError::Refused(refused(
                "the stream continues after its last chunk, or broke",
            ))),
        }
    }

    /// Verifies and writes a chunk. Returns whether it was the last one.
    fn take(&mut self, mut chunk: SnapshotChunk) -> Result<bool, ReceiveError> {
        let refuse = |why: &str| Err(ReceiveError::Refused(refused(why)));
        let data = chunk.take_data();
        let name = chunk.take_file();
        let received = match &self.position {
            Some(position) if !position.done && position.file == name => position.bytes,
            Some(position) if !position.done => {
                return refuse(&format!("{name:?} begins before {:?} is complete", position.file));
            }
            Some(_) | None => {
                self.files += 1;
                0
            }
        };
        if name.is_empty()
            || name.len() > FILE_NAME_BYTES_MAX
            || name.contains(['/', '\\', '\0'])
            || name.starts_with('.')
        {
            return refuse(&format!("{name:?} is not a file name"));
        }
        if self.files > SNAPSHOT_FILES_MAX || data.len() > limits::SNAPSHOT_CHUNK_BYTES_MAX {
            return refuse("too many files, or the chunk is too large");
        }
        if chunk.get_offset() != received {
            return refuse(&format!("chunk at offset {}, expected {received}", chunk.get_offset()));
        }
        if crc32c::crc32c(&data) != chunk.get_crc32c() {
            // The bytes before this chunk are good, so the next stream can resume from here.
            let why = format!("crc32c of the chunk at offset {received} is wrong");
            let text = format!("failed to receive the snapshot: {name}: {why}");
            return Err(ReceiveError::Broken(status(RpcStatusCode::DATA_LOSS, text)));
        }
        self.sink
            .write(&name, received, &data)
            .map_err(|why| ReceiveError::Refused(failed(why)))?;
        let done = chunk.get_last_of_file();
        if chunk.get_last() && !done {
            return refuse(&format!("the stream ends within {name:?}"));
        }
        self.position =
            Some(FilePosition { file: name, bytes: received + data.len() as u64, done });
        Ok(chunk.get_last())
    }
}

fn refused(why: &str) -> RpcStatus {
    status(RpcStatusCode::INVALID_ARGUMENT, format!("failed to receive the snapshot: {why}"))
}

fn nothing_kept() -> RpcStatus {
    status(
        RpcStatusCode::ABORTED,
        "failed to resume the snapshot: no part of it is kept here; send it from the start",
    )
}

fn still_receiving() -> RpcStatus {
    status(
        RpcStatusCode::UNAVAILABLE,
        "failed to report the snapshot's progress: its previous stream has not ended; try again",
    )
}

fn failed(why: BoxError) -> RpcStatus {
    status(RpcStatusCode::INTERNAL, format!("failed to receive the snapshot: {why}"))
}
