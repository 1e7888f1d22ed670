//! The calls that store and fetch the chunks of trees. The crate `trees` decides when to make them.

use std::io;
use std::time::Instant;

use raftgrid_proto::checkpoints::CHUNK_KIND;
use raftgrid_proto::v1::{
    ArtifactChunk, BeginChunkRequest, BeginChunkResponse, ChunkLocation, CommitTree, FragmentPart,
    FragmentRange, GetArtifactRequest, LocateChunkRequest, PutArtifactChunk, PutArtifactResponse,
    StatArtifactRequest,
};
use raftgrid_rpc::methods::{
    BEGIN_CHUNK, COMMIT_TREE, GET_ARTIFACT, GET_FRAGMENT, LOCATE_CHUNK, PUT_ARTIFACT, PUT_FRAGMENT,
    STAT_ARTIFACT,
};
use raftgrid_trees::{Body, Sink, Store, TransferError};

use crate::artifact::fill_chunk;
use crate::call::{Client, Pauses};
use crate::error::ClientError;
use crate::limits::{BUSY_PATIENCE, FRAGMENT_MESSAGE_BYTES, READ_PATIENCE};
use crate::stream::{Download, Outgoing};

impl From<ClientError> for TransferError {
    fn from(error: ClientError) -> Self {
        let why = error.to_string();
        match error {
            ClientError::Full(_) => Self::Full(why),
            ClientError::Unimplemented(_) => Self::Unavailable(
                "folders can be stored only when all replicas are upgraded".into(),
            ),
            ClientError::NotFound(_) => Self::NotFound(why),
            ClientError::StaleLease(why) => Self::StaleLease(why),
            ClientError::Precondition(_) | ClientError::InUse { .. } | ClientError::Denied(_) => {
                Self::Denied(why)
            }
            ClientError::Io(_) => Self::Cancelled,
            // One replica may have a damaged file.
            ClientError::Internal(_) => Self::Unavailable(why),
            error if error.retryable() => Self::Unavailable(why),
            _ => Self::Invalid(why),
        }
    }
}

impl Store for Client {
    fn begin_chunk(
        &self,
        request: &BeginChunkRequest,
    ) -> Result<BeginChunkResponse, TransferError> {
        Ok(self.call(&BEGIN_CHUNK, request, self.config().timeout)?)
    }

    fn put_fragment(
        &self,
        address: &str,
        chunk: u64,
        body: &mut dyn Body,
        resumes: bool,
    ) -> Result<bool, TransferError> {
        let total_bytes = body.seek(io::SeekFrom::End(0)).map_err(ClientError::from)?;
        let head = FragmentPart { artifact_id: chunk, total_bytes, ..FragmentPart::default() };
        let send = |body: &mut dyn Body, from| {
            let upload = Outgoing {
                head: head.clone(),
                fill: fill_part,
                source: &mut &mut *body,
                from,
                message_bytes: FRAGMENT_MESSAGE_BYTES,
            };
            let timeout = self.config().transfer_timeout;
            self.send_chunks(address, &PUT_FRAGMENT, upload, timeout, &mut |_, _| {})
        };
        let mut from = 0;
        if resumes {
            from = send(&mut io::Cursor::new([]), 0)?.resume_offset;
        }
        Ok(while_busy(|| send(&mut *body, from))?.is_stored)
    }

    fn relay_chunk(
        &self,
        request: &BeginChunkRequest,
        body: &mut dyn Body,
    ) -> Result<u64, TransferError> {
        let head = PutArtifactChunk {
            kind: CHUNK_KIND.to_owned(),
            total_bytes: request.total_bytes,
            blake3: request.blake3.clone(),
            chunk: request.chunk.clone(),
            ..PutArtifactChunk::default()
        };
        let stored = self.retry(self.config().timeout, |endpoint, _| {
            while_busy(|| {
                let upload = Outgoing {
                    head: head.clone(),
                    fill: fill_chunk,
                    source: &mut &mut *body,
                    from: 0,
                    message_bytes: FRAGMENT_MESSAGE_BYTES,
                };
                let timeout = self.config().transfer_timeout;
                self.send_chunks(endpoint, &PUT_ARTIFACT, upload, timeout, &mut |_, _| {})
            })
        })?;
        let no_id = |_| TransferError::Invalid("the replica has named no chunk".to_owned());
        stored.artifact_id.parse().map_err(no_id)
    }

    fn commit_tree(&self, commit: &CommitTree) -> Result<PutArtifactResponse, TransferError> {
        Ok(self.call(&COMMIT_TREE, commit, self.config().timeout)?)
    }

    fn locate_chunk(&self, chunk: u64) -> Result<ChunkLocation, TransferError> {
        let request = LocateChunkRequest { artifact_id: chunk, ..LocateChunkRequest::default() };
        match self.call(&LOCATE_CHUNK, &request, self.config().timeout) {
            Err(ClientError::Unimplemented(_)) => Ok(ChunkLocation::default()),
            answer => Ok(answer?),
        }
    }

    fn reach_quorum(&self, artifact: u64) -> Result<(), TransferError> {
        // Its read is linearizable.
        let request = StatArtifactRequest { artifact: artifact.to_string(), ..Default::default() };
        Ok(self.call(&STAT_ARTIFACT, &request, self.config().timeout).map(drop)?)
    }

    fn get_fragment(
        &self,
        address: &str,
        range: &FragmentRange,
        sink: Sink<'_>,
    ) -> Result<(), TransferError> {
        let timeout = self.config().transfer_timeout;
        let mut offset = range.start;
        let received = while_busy(|| {
            let rest = FragmentRange { start: offset, ..range.clone() };
            let id = range.artifact_id.to_string();
            receive(
                self.open_download(address, &GET_FRAGMENT, &rest, id, timeout)?,
                &mut offset,
                sink,
            )
        });
        match received {
            // The replica is up, and only this file is bad.
            Err(ClientError::Internal(why)) => Err(TransferError::Damaged(why)),
            other => other?,
        }
    }

    fn get_raw(&self, artifact: u64, mut offset: u64, sink: Sink<'_>) -> Result<(), TransferError> {
        let artifact = artifact.to_string();
        let timeout = self.config().transfer_timeout;
        self.retry(self.config().timeout.min(READ_PATIENCE), |endpoint, _| {
            while_busy(|| {
                let artifact = artifact.clone();
                let request =
                    GetArtifactRequest { artifact, offset, raw: true, ..Default::default() };
                let id = request.artifact.clone();
                let stream = self.open_download(endpoint, &GET_ARTIFACT, &request, id, timeout)?;
                receive(stream, &mut offset, sink)
            })
        })?
    }
}

/// A replica takes only so many streams at once. When a whole gang stores, the others wait.
fn while_busy<T>(mut call: impl FnMut() -> Result<T, ClientError>) -> Result<T, ClientError> {
    let started = Instant::now();
    let mut pauses = Pauses::default();
    loop {
        match call() {
            Err(error @ (ClientError::Busy(_) | ClientError::RateLimited { .. }))
                if started.elapsed() < BUSY_PATIENCE =>
            {
                std::thread::sleep(pauses.next().max(error.retry_after()));
            }
            answer => return answer,
        }
    }
}

/// Passes a stream to the sink, and advances `offset`. The inner error is that of the sink.
fn receive(
    mut stream: Download<'_, ArtifactChunk>,
    offset: &mut u64,
    sink: Sink<'_>,
) -> Result<Result<(), TransferError>, ClientError> {
    while let Some(chunk) = stream.next()? {
        let mut sequence = raftgrid_rpc::chunk::Sequence::rest(*offset, u64::MAX);
        sequence.chunk(chunk.offset, &chunk.data, Some(chunk.crc32c))?;
        *offset = sequence.received();
        match sink(&chunk.data) {
            Ok(flow) if flow.is_continue() => {}
            ended => return Ok(ended.map(drop)),
        }
    }
    Ok(Ok(()))
}

fn fill_part(part: &mut FragmentPart, offset: u64, crc32c: u32, data: Vec<u8>) {
    part.offset = offset;
    part.crc32c = crc32c;
    part.data = data;
}
