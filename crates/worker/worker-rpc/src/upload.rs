//! Receives uploads from Python processes. An upload is sent to the control plane only after it is
//! complete and verified, so the control plane never sees a part of one.

use raftgrid_os::digest::Hasher;
use raftgrid_proto::limits::MODEL_BYTES_MAX;
use std::fs::File;
use std::io::{self, BufReader, Read, Seek, SeekFrom, Write};
use std::os::unix::fs::FileExt;

use futures::TryStreamExt;
use futures::executor::block_on;
use grpcio::{RequestStream, RpcStatus, RpcStatusCode};
use parking_lot::Mutex;
use protobuf::Message;
use raftgrid_aggregation::{Source, SourceError};
use raftgrid_crashpoint::{Point, reach};
use raftgrid_proto::v1::{FailureReason, GradientChunk, InitModelChunk};
use raftgrid_rpc::chunk::{ChunkError, Sequence};
use raftgrid_rpc::status::{failure, invalid, status};
use raftgrid_worker::files::sealed;
use raftgrid_worker::{TaskContext, TaskTable};

use crate::limits::FILE_PIECE_BYTES;
use crate::source_reader::SourceReader;
use crate::spool::{Spool, Spools};

/// A chunk of a gradient or an initial model.
pub(crate) trait UploadChunk: Message {
    /// The crash point after an upload is complete.
    const RECEIVED: Option<Point>;
    /// Takes (offset, crc32c, data) out of the chunk.
    fn take_parts(&mut self) -> (u64, u32, Vec<u8>);
    /// Returns the announced size, or 0.
    fn announced_bytes(&self) -> u64;
    /// Sets the task and the size. The task is that of the caller's token, not what the process
    /// says.
    fn describe(&mut self, task: &TaskContext, total_bytes: u64);
    /// Returns the job and task that the process has set.
    fn claimed_task(&self) -> (&str, &str);
}

macro_rules! upload_chunk {
    ($type:ty, $received:expr, $own:expr) => {
        impl UploadChunk for $type {
            const RECEIVED: Option<Point> = $received;
            fn take_parts(&mut self) -> (u64, u32, Vec<u8>) {
                (
                    std::mem::take(&mut self.offset),
                    std::mem::take(&mut self.crc32c),
                    self.take_data(),
                )
            }
            fn announced_bytes(&self) -> u64 {
                self.get_total_bytes()
            }
            fn describe(&mut self, task: &TaskContext, total_bytes: u64) {
                self.set_job_id(task.job_id.clone());
                self.set_task_id(task.task_id.clone());
                self.set_lease_epoch(task.epoch);
                self.set_total_bytes(total_bytes);
                ($own)(self, task);
            }
            fn claimed_task(&self) -> (&str, &str) {
                (self.get_job_id(), self.get_task_id())
            }
        }
    };
}

upload_chunk!(GradientChunk, Some(Point::GradientReceived), describe_gradient);
upload_chunk!(InitModelChunk, None, describe_model);

fn describe_gradient(head: &mut GradientChunk, task: &TaskContext) {
    head.set_worker_id(task.node_id.clone());
    head.clear_state_holder();
    head.clear_model_blake3();
}

fn describe_model(head: &mut InitModelChunk, _: &TaskContext) {
    head.clear_offered_digest();
}

pub(crate) fn sha256_of(file: &(dyn Source + Sync)) -> io::Result<[u8; 32]> {
    let mut hash = Hasher::sha256();
    io::copy(&mut BufReader::with_capacity(FILE_PIECE_BYTES, SourceReader::new(file)), &mut hash)?;
    Ok(hash.digest())
}

/// Returns the digest that was found, unless another one was announced.
pub(crate) fn compare(announced: &[u8], found: io::Result<[u8; 32]>) -> Result<Vec<u8>, RpcStatus> {
    let found = found.map_err(|error| {
        status(RpcStatusCode::UNAVAILABLE, format!("failed to read the upload: {error}"))
    })?;
    if !announced.is_empty() && announced != found {
        return Err(chunk_status(&ChunkError::Digest));
    }
    Ok(found.to_vec())
}

/// An upload: its first chunk without data, and its content.
pub(crate) struct Received<Chunk> {
    pub(crate) head: Chunk,
    pub(crate) body: Body,
}

impl<Chunk: UploadChunk> Received<Chunk> {
    fn new(mut head: Chunk, body: Body, task: &TaskContext) -> Self {
        head.describe(task, body.total_bytes);
        if let Some(point) = Chunk::RECEIVED {
            reach(point);
        }
        Self { head, body }
    }
}

/// The content of an upload. Several threads can read it.
pub(crate) struct Body {
    content: Content,
    total_bytes: u64,
}

enum Content {
    /// The process sent it in a stream.
    Spool(Mutex<Spool>),
    /// The process has it at the start of a file, and can still change it.
    File(File),
}

impl Body {
    pub(crate) fn from_spool(spool: Spool, total_bytes: u64) -> Self {
        Self { content: Content::Spool(Mutex::new(spool)), total_bytes }
    }

    fn read_exact_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        match &self.content {
            Content::File(file) => file.read_exact_at(buffer, offset),
            Content::Spool(spool) => {
                let mut spool = spool.lock();
                spool.seek(SeekFrom::Start(offset))?;
                spool.read_exact(buffer)
            }
        }
    }
}

impl Source for Body {
    fn total_bytes(&self) -> u64 {
        self.total_bytes
    }

    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> Result<(), SourceError> {
        self.read_exact_at(offset, buffer).map_err(SourceError::new)
    }
}

pub(crate) fn broken(error: grpcio::Error) -> RpcStatus {
    status(RpcStatusCode::CANCELLED, format!("the stream broke: {error}"))
}

/// Receives the first chunk and checks that it belongs to the caller's task.
fn receive_head<Chunk: UploadChunk>(
    stream: &mut RequestStream<Chunk>,
    task: &TaskContext,
) -> Result<Chunk, RpcStatus> {
    let Some(head) = block_on(stream.try_next()).map_err(broken)? else {
        return Err(invalid("stream", "must not be empty"));
    };
    let (job, named) = head.claimed_task();
    if (!job.is_empty() && job != task.job_id) || (!named.is_empty() && named != task.task_id) {
        let why = format!(
            "{job}/{named} is not the caller's task, which is {}/{}",
            task.job_id, task.task_id
        );
        return Err(invalid("task_id", why));
    }
    if head.announced_bytes() > MODEL_BYTES_MAX {
        return Err(chunk_status(&ChunkError::TooLong(MODEL_BYTES_MAX)));
    }
    Ok(head)
}

/// The process then sends the bytes in a stream.
pub(crate) fn not_readable(error: io::Error) -> RpcStatus {
    let message = format!("failed to open the caller's file: {error}");
    failure(RpcStatusCode::UNIMPLEMENTED, FailureReason::REASON_FILE_NOT_READABLE, message)
}

/// Opens a temporary file of one of the task's processes.
pub(crate) fn open_file_of(
    task: &TaskContext,
    table: &TaskTable,
    location: &str,
) -> Result<File, RpcStatus> {
    let is_caller =
        |token: &str| table.by_token(token).is_some_and(|it| it.lease() == task.lease());
    sealed::open_temporary(location, is_caller).map_err(not_readable)
}

/// Receives the raw values of a gradient in the shared buffer of its trainer. The stream has one
/// chunk, which describes them. Blocks.
pub(crate) fn receive_buffer(
    stream: &mut RequestStream<GradientChunk>,
    task: &TaskContext,
    buffer: File,
) -> Result<Received<GradientChunk>, RpcStatus> {
    let head = receive_head(stream, task)?;
    // Without it, the worker would keep bytes that the process can change.
    if !head.has_raw() {
        return Err(invalid("raw", "must describe the values in a file"));
    }
    if !head.data.is_empty() || block_on(stream.try_next()).map_err(broken)?.is_some() {
        return Err(invalid("data", "must be empty if the bytes are in a file"));
    }
    let total_bytes = head.total_bytes;
    if total_bytes > buffer.metadata().map_err(not_readable)?.len() {
        return Err(invalid("total_bytes", "is more than the file has"));
    }
    Ok(Received::new(head, Body { content: Content::File(buffer), total_bytes }, task))
}

/// Receives an upload in a stream. Blocks.
pub(crate) fn receive_stream<Chunk: UploadChunk>(
    stream: &mut RequestStream<Chunk>,
    task: &TaskContext,
    spools: &Spools,
) -> Result<Received<Chunk>, RpcStatus> {
    let mut head = receive_head(stream, task)?;
    let total_bytes = head.announced_bytes();
    let mut sequence = Sequence::new(if total_bytes == 0 { MODEL_BYTES_MAX } else { total_bytes });
    let mut body = spools.begin(total_bytes);
    let mut parts = head.take_parts();
    loop {
        let (offset, crc32c, data) = parts;
        sequence.chunk(offset, &data, Some(crc32c)).map_err(|error| chunk_status(&error))?;
        body.write_all(&data).map_err(|error| {
            status(
                RpcStatusCode::RESOURCE_EXHAUSTED,
                format!("failed to buffer the upload: {error}"),
            )
        })?;
        match block_on(stream.try_next()).map_err(broken)? {
            Some(mut chunk) => parts = chunk.take_parts(),
            None => break,
        }
    }
    let received = sequence.received();
    let announced = (total_bytes > 0).then_some(total_bytes);
    sequence.finish(announced).map_err(|error| chunk_status(&error))?;
    Ok(Received::new(head, Body::from_spool(body, received), task))
}

/// Returns ABORTED if the bytes may be sent again, and another code if the sender made a mistake.
fn chunk_status(error: &ChunkError) -> RpcStatus {
    let code = match error {
        ChunkError::Checksum(_) | ChunkError::Digest | ChunkError::Short { .. } => {
            RpcStatusCode::ABORTED
        }
        ChunkError::Offset { .. } => RpcStatusCode::INVALID_ARGUMENT,
        ChunkError::TooLong(_) => RpcStatusCode::OUT_OF_RANGE,
    };
    status(code, error.to_string())
}
