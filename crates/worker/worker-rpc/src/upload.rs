//! Receives uploads from Python processes. An upload is sent to the control plane only after it is
//! complete and verified, so the control plane never sees a part of one.

use raftgrid_os::digest::Hasher;
use raftgrid_proto::limits::MODEL_BYTES_MAX;
use std::fs::File;
use std::io::{Read, Seek, SeekFrom, Write};
use std::os::unix::fs::MetadataExt;

use futures::TryStreamExt;
use futures::executor::block_on;
use grpcio::{RequestStream, RpcStatus, RpcStatusCode};
use parking_lot::Mutex;
use protobuf::Message;
use raftgrid_aggregation::{Source, SourceError};
use raftgrid_crashpoint::{Point, reach};
use raftgrid_proto::v1::{FailureReason, GradientChunk, InitModelChunk};
use raftgrid_rpc::chunk::{ChunkError, Verifier};
use raftgrid_rpc::status::{failure, invalid, status};
use raftgrid_worker::TaskContext;
use raftgrid_worker::files::sealed;

use crate::limits::FILE_PIECE_BYTES;
use crate::spool::{Spool, Spools};

/// A chunk of a gradient or an initial model.
pub(crate) trait UploadChunk: Message {
    /// The crash point after an upload is complete.
    const RECEIVED: Option<Point>;
    /// Takes (offset, crc32c, data) out of the chunk.
    fn take_parts(&mut self) -> (u64, u32, Vec<u8>);
    /// Returns the announced size and SHA-256, or 0 and "".
    fn announced(&self) -> (u64, &[u8]);
    /// Sets the task, size and digest. The task is that of the caller's token, not what the process
    /// says.
    fn describe(&mut self, task: &TaskContext, total_bytes: u64, digest: [u8; 32]);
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
            fn announced(&self) -> (u64, &[u8]) {
                (self.get_total_bytes(), self.get_digest())
            }
            fn describe(&mut self, task: &TaskContext, total_bytes: u64, digest: [u8; 32]) {
                self.set_job_id(task.job_id.clone());
                self.set_task_id(task.task_id.clone());
                self.set_lease_epoch(task.epoch);
                self.set_total_bytes(total_bytes);
                self.set_digest(digest.to_vec());
                ($own)(self, task);
            }
            fn claimed_task(&self) -> (&str, &str) {
                (self.get_job_id(), self.get_task_id())
            }
        }
    };
}

upload_chunk!(
    GradientChunk,
    Some(Point::GradientReceived),
    |chunk: &mut GradientChunk, task: &TaskContext| {
        chunk.set_worker_id(task.node_id.clone());
        chunk.clear_holder();
        chunk.clear_state_holder();
    }
);
upload_chunk!(InitModelChunk, None, |chunk: &mut InitModelChunk, _| chunk.clear_offered_digest());

/// An upload: its first chunk without data, and its content.
pub(crate) struct Received<Chunk> {
    pub(crate) head: Chunk,
    pub(crate) body: Body,
}

/// The content of an upload.
pub(crate) enum Body {
    /// The process sent the content in a stream.
    Spool(Spool),
    /// The process has the content in a sealed file.
    File(File),
}

impl Read for Body {
    fn read(&mut self, buffer: &mut [u8]) -> std::io::Result<usize> {
        match self {
            Self::Spool(spool) => spool.read(buffer),
            Self::File(file) => file.read(buffer),
        }
    }
}

impl Seek for Body {
    fn seek(&mut self, position: SeekFrom) -> std::io::Result<u64> {
        match self {
            Self::Spool(spool) => spool.seek(position),
            Self::File(file) => file.seek(position),
        }
    }
}

/// The content of a gradient that the slice port serves.
pub(crate) struct SharedBody {
    pub(crate) body: Mutex<Body>,
    pub(crate) total_bytes: u64,
}

impl Source for SharedBody {
    fn total_bytes(&self) -> u64 {
        self.total_bytes
    }

    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> Result<(), SourceError> {
        let mut body = self.body.lock();
        body.seek(SeekFrom::Start(offset))
            .and_then(|_| body.read_exact(buffer))
            .map_err(SourceError::new)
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
    if head.announced().0 > MODEL_BYTES_MAX {
        return Err(chunk_status(&ChunkError::TooLong(MODEL_BYTES_MAX)));
    }
    Ok(head)
}

/// Receives an upload whose content is in a sealed file of the process. The stream has one chunk,
/// which describes it. Blocks.
///
/// Fails with `REASON_FILE_NOT_READABLE` if the file can't be opened here. The process then sends
/// the bytes in a stream.
pub(crate) fn receive_file<Chunk: UploadChunk>(
    stream: &mut RequestStream<Chunk>,
    task: &TaskContext,
    location: &str,
) -> Result<Received<Chunk>, RpcStatus> {
    let mut head = receive_head(stream, task)?;
    let unreadable = |error: std::io::Error| {
        let message = format!("failed to open the caller's file: {error}");
        failure(RpcStatusCode::UNIMPLEMENTED, FailureReason::REASON_FILE_NOT_READABLE, message)
    };
    let mut file = sealed::open(location).map_err(unreadable)?;
    let found = file.metadata().map_err(unreadable)?;
    // The location could name a model that the worker keeps for another group.
    if task.uid.is_some_and(|uid| uid != found.uid()) {
        return Err(unreadable(std::io::Error::other("it belongs to another user")));
    }
    let total_bytes = found.len();
    if total_bytes > MODEL_BYTES_MAX {
        return Err(chunk_status(&ChunkError::TooLong(MODEL_BYTES_MAX)));
    }
    if head.announced().0 != total_bytes {
        return Err(chunk_status(&ChunkError::Short {
            got: total_bytes,
            expected: head.announced().0,
        }));
    }
    if !head.take_parts().2.is_empty() || block_on(stream.try_next()).map_err(broken)?.is_some() {
        return Err(invalid("data", "must be empty if the bytes are in a file"));
    }
    let mut hash = Hasher::sha256();
    let mut buffer = vec![0; FILE_PIECE_BYTES];
    loop {
        let got = file.read(&mut buffer).map_err(unreadable)?;
        if got == 0 {
            break;
        }
        hash.update(&buffer[..got]);
    }
    let found = hash.digest();
    let announced = head.announced().1;
    if !announced.is_empty() && announced != found {
        return Err(chunk_status(&ChunkError::Digest));
    }
    head.describe(task, total_bytes, found);
    if let Some(point) = Chunk::RECEIVED {
        reach(point);
    }
    Ok(Received { head, body: Body::File(file) })
}

/// Receives an upload in a stream. Blocks.
pub(crate) fn receive_stream<Chunk: UploadChunk>(
    stream: &mut RequestStream<Chunk>,
    task: &TaskContext,
    spools: &Spools,
) -> Result<Received<Chunk>, RpcStatus> {
    let mut head = receive_head(stream, task)?;
    let total_bytes = head.announced().0;
    let digest = head.announced().1.to_vec();
    let mut verifier = Verifier::new(if total_bytes == 0 { MODEL_BYTES_MAX } else { total_bytes });
    let mut body = spools.begin(total_bytes);
    let mut parts = head.take_parts();
    loop {
        let (offset, crc32c, data) = parts;
        verifier.chunk(offset, &data, Some(crc32c)).map_err(|error| chunk_status(&error))?;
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
    let received = verifier.received();
    let announced = (!digest.is_empty()).then_some(digest.as_slice());
    let found = verifier
        .finish((total_bytes > 0).then_some(total_bytes), announced)
        .map_err(|error| chunk_status(&error))?;
    head.describe(task, received, found);
    if let Some(point) = Chunk::RECEIVED {
        reach(point);
    }
    Ok(Received { head, body: Body::Spool(body) })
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
