//! Uploads and downloads of artifacts. They are verified, and continue on another endpoint if one
//! fails.

use raftgrid_os::digest::{Algorithm, Hasher};
use raftgrid_proto::limits::{CHUNK_BYTES, CHUNK_BYTES_MAX};
use std::cell::Cell;
use std::io::{SeekFrom, Write};
use std::time::{Duration, Instant};

use raftgrid_proto::v1::{
    ArtifactChunk, DeleteArtifactRequest, DeleteArtifactResponse, GetArtifactRequest,
    NameArtifactRequest, NameArtifactResponse, PutArtifactChunk, PutArtifactResponse,
    ShareArtifact,
};
use raftgrid_rpc::chunk::{ChunkError, Verifier};
use raftgrid_rpc::methods::{
    DELETE_ARTIFACT, GET_ARTIFACT, NAME_ARTIFACT, PUT_ARTIFACT, SHARE_ARTIFACT,
};

use crate::call::{Client, request_id};
use crate::error::ClientError;
use crate::stream::{Outgoing, ReadSeek, read_chunk};

/// How a file becomes an artifact.
#[derive(Clone, Debug, Default)]
pub struct Upload {
    /// Name, or "" for none.
    pub name: String,
    /// What the artifact is, for example "bundle" or "model".
    pub kind: String,
    /// Whether different bytes become a new version of the name. If not, they are refused.
    pub versioned: bool,
    /// With `versioned`: how many versions to keep, or 0 for all.
    pub keep: u32,
    /// The job with which it is deleted, or "" for none.
    pub job_id: String,
    /// Of its digest. Only the state of a shard may have a BLAKE3.
    pub algorithm: Algorithm,
}

/// What the cluster knows about a stored file.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ArtifactHead {
    /// A decimal number that is never used again.
    pub artifact_id: String,
    /// The size of the file, without redundancy.
    pub total_bytes: u64,
    /// SHA-256. It is empty for gradients, updates and states.
    pub digest: Vec<u8>,
    /// Of those that have no SHA-256.
    pub blake3: Vec<u8>,
}

impl ArtifactHead {
    /// Returns the one digest that it has.
    pub fn file_digest(&self) -> &[u8] {
        if self.blake3.is_empty() { &self.digest } else { &self.blake3 }
    }
}

impl Client {
    /// Uploads everything in `source` and returns when it is durable. Calls `progress(bytes sent,
    /// total bytes)` after each chunk; the first number falls when an attempt starts again.
    pub fn put_artifact(
        &self,
        upload: &Upload,
        source: &mut dyn ReadSeek,
        progress: &mut dyn FnMut(u64, u64),
    ) -> Result<PutArtifactResponse, ClientError> {
        let (total_bytes, digest) = measure(source, upload.algorithm)?;
        let mut head = PutArtifactChunk::new();
        head.set_name(upload.name.clone());
        head.set_kind(upload.kind.clone());
        head.set_versioned(upload.versioned);
        head.set_keep(upload.keep);
        head.set_job_id(upload.job_id.clone());
        head.set_total_bytes(total_bytes);
        match upload.algorithm {
            Algorithm::Sha256 => head.set_digest(digest.to_vec()),
            Algorithm::Blake3 => head.set_blake3(digest.to_vec()),
        }
        head.set_request_id(request_id());
        let timer = self.transfer_timer();
        self.retry_while(&|| timer.retry_time_left(), |endpoint| {
            let mut note_progress = |done: u64, all: u64| {
                timer.note_progress(done);
                progress(done, all);
            };
            let upload = Outgoing {
                head: head.clone(),
                fill: fill_chunk,
                source: &mut *source,
                from: 0,
                message_bytes: CHUNK_BYTES..=CHUNK_BYTES,
            };
            self.send_chunks(endpoint, &PUT_ARTIFACT, upload, timer.time_left(), &mut note_progress)
        })
    }

    /// Deletes an artifact. `artifact` is an id or a name. Deletes several versions, or an artifact
    /// with several names, only if `all` is set.
    pub fn delete_artifact(
        &self,
        artifact: &str,
        all: bool,
    ) -> Result<DeleteArtifactResponse, ClientError> {
        let mut request = DeleteArtifactRequest::new();
        request.set_artifact(artifact.to_owned());
        request.set_all(all);
        request.set_request_id(request_id());
        self.call(&DELETE_ARTIFACT, &request, self.config().timeout)
    }

    /// Adds a name to an artifact, as the newest version of that name. Keeps `keep` versions, or
    /// all if it is 0.
    pub fn name_artifact(
        &self,
        artifact: &str,
        name: &str,
        keep: u32,
    ) -> Result<NameArtifactResponse, ClientError> {
        let mut request = NameArtifactRequest::new();
        request.set_artifact(artifact.to_owned());
        request.set_name(name.to_owned());
        request.set_keep(keep);
        request.set_request_id(request_id());
        self.call(&NAME_ARTIFACT, &request, self.config().timeout)
    }

    /// Lets the groups `add` read all versions of a name, and ends that for `remove`. Returns the
    /// groups that may read it now.
    pub fn share_artifact(
        &self,
        name: &str,
        add: &[String],
        remove: &[String],
    ) -> Result<Vec<String>, ClientError> {
        let request = ShareArtifact {
            name: name.to_owned(),
            add: add.into(),
            remove: remove.into(),
            ..ShareArtifact::default()
        };
        Ok(self.call(&SHARE_ARTIFACT, &request, self.config().timeout)?.groups.into_vec())
    }

    /// Writes an artifact to `target`. `artifact` is an id, or a name such as `JOB/model@latest`.
    /// If the connection breaks, the download continues at the same byte on another endpoint.
    ///
    /// A tree comes as a tar file. The digest is verified at the end: after an error, discard what
    /// was written.
    pub fn get_artifact(
        &self,
        artifact: &str,
        target: &mut dyn Write,
        progress: &mut dyn FnMut(u64, u64),
    ) -> Result<ArtifactHead, ClientError> {
        self.download(artifact, false, target, progress)
    }

    /// Like `get_artifact`, but of a tree it writes only the root page, which names its chunks.
    pub fn get_stored_bytes(
        &self,
        artifact: &str,
        target: &mut dyn Write,
    ) -> Result<ArtifactHead, ClientError> {
        self.download(artifact, true, target, &mut |_, _| {})
    }

    fn download(
        &self,
        artifact: &str,
        raw: bool,
        target: &mut dyn Write,
        progress: &mut dyn FnMut(u64, u64),
    ) -> Result<ArtifactHead, ClientError> {
        let mut verifier = Verifier::new(u64::MAX, Algorithm::Sha256);
        let mut head: Option<ArtifactHead> = None;
        let timer = self.transfer_timer();
        self.retry_while(&|| timer.retry_time_left(), |endpoint| {
            let mut request = GetArtifactRequest { raw, ..GetArtifactRequest::default() };
            // Later attempts use the id, because the name may refer to another version by then.
            request.set_artifact(
                head.as_ref().map_or(artifact, |head| head.artifact_id.as_str()).to_owned(),
            );
            request.set_offset(verifier.received());
            let mut stream = self.open_download(
                endpoint,
                &GET_ARTIFACT,
                &request,
                request.artifact.clone(),
                timer.time_left(),
            )?;
            while let Some(chunk) = stream.next().inspect_err(|error| timer.note_refusal(error))? {
                write_chunk(&chunk, &mut head, &mut verifier, target)?;
                timer.note_progress(verifier.received());
                progress(verifier.received(), head.as_ref().map_or(0, |head| head.total_bytes));
            }
            match &head {
                Some(head) if verifier.received() >= head.total_bytes => Ok(()),
                Some(head) => {
                    Err(ChunkError::Short { got: verifier.received(), expected: head.total_bytes }
                        .into())
                }
                None => {
                    Err(ClientError::unavailable(endpoint, "the stream has no chunks".to_owned()))
                }
            }
        })?;
        let head = head.ok_or_else(|| {
            ClientError::Internal("the artifact's first chunk is missing".to_owned())
        })?;
        let announced = Some(head.file_digest()).filter(|digest| !digest.is_empty());
        verifier.finish(Some(head.total_bytes), announced)?;
        Ok(head)
    }
}

/// Limits the time of a transfer: in total, and since the first failure after its last progress.
struct TransferTimer {
    started: Instant,
    failing_since: Cell<Option<Instant>>,
    /// The largest number of bytes that any attempt transferred.
    furthest: Cell<u64>,
    total_timeout: Duration,
    idle_timeout: Duration,
}

impl TransferTimer {
    /// Notes that an attempt has transferred `done` bytes.
    fn note_progress(&self, done: u64) {
        if done > self.furthest.get() {
            self.furthest.set(done);
            self.failing_since.set(None);
        }
    }

    /// A busy replica may be preparing the artifact for another reader, which is progress too.
    fn note_refusal(&self, error: &ClientError) {
        if matches!(error, ClientError::Busy(_)) {
            self.failing_since.set(None);
        }
    }

    /// Call it after a failure. Returns how long further attempts may start.
    fn retry_time_left(&self) -> Duration {
        let since = self.failing_since.get().unwrap_or_else(Instant::now);
        self.failing_since.set(Some(since));
        let idle = since.elapsed();
        self.total_timeout
            .saturating_sub(self.started.elapsed())
            .min(self.idle_timeout.saturating_sub(idle))
    }

    /// Returns the timeout of one attempt, which may make progress.
    fn time_left(&self) -> Duration {
        self.total_timeout.saturating_sub(self.started.elapsed()).max(Duration::from_millis(1))
    }
}

impl Client {
    fn transfer_timer(&self) -> TransferTimer {
        let started = Instant::now();
        let config = self.config();
        TransferTimer {
            started,
            failing_since: Cell::new(None),
            furthest: Cell::new(0),
            total_timeout: config.transfer_timeout,
            idle_timeout: config.timeout,
        }
    }
}

pub(crate) fn fill_chunk(chunk: &mut PutArtifactChunk, offset: u64, crc32c: u32, data: Vec<u8>) {
    chunk.set_offset(offset);
    chunk.set_crc32c(crc32c);
    chunk.set_data(data);
}

/// Verifies a chunk and writes it. Takes the head from the first one.
fn write_chunk(
    chunk: &ArtifactChunk,
    head: &mut Option<ArtifactHead>,
    verifier: &mut Verifier,
    target: &mut dyn Write,
) -> Result<(), ClientError> {
    if head.is_none() {
        *head = Some(ArtifactHead {
            artifact_id: chunk.get_artifact_id().to_owned(),
            total_bytes: chunk.get_total_bytes(),
            digest: chunk.get_digest().to_vec(),
            blake3: chunk.get_blake3().to_vec(),
        });
        if !chunk.blake3.is_empty() {
            *verifier = Verifier::new(u64::MAX, Algorithm::Blake3);
        }
    }
    verifier.chunk(chunk.get_offset(), chunk.get_data(), Some(chunk.get_crc32c()))?;
    target.write_all(chunk.get_data())?;
    Ok(())
}

/// Returns the size and the digest of a source, from its start.
fn measure(
    source: &mut dyn ReadSeek,
    algorithm: Algorithm,
) -> Result<(u64, [u8; 32]), ClientError> {
    source.seek(SeekFrom::Start(0))?;
    let mut hash = Hasher::new(algorithm);
    let mut total_bytes = 0;
    loop {
        let data = read_chunk(source, CHUNK_BYTES_MAX)?;
        if data.is_empty() {
            return Ok((total_bytes, hash.digest()));
        }
        total_bytes += data.len() as u64;
        hash.update(&data);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn chunk(offset: u64, data: &[u8], total: u64) -> ArtifactChunk {
        let mut chunk = ArtifactChunk::new();
        chunk.set_offset(offset);
        chunk.set_data(data.to_vec());
        chunk.set_crc32c(crc32c::crc32c(data));
        chunk.set_total_bytes(total);
        chunk.set_artifact_id("7".to_owned());
        chunk
    }

    #[test]
    fn a_corrupt_chunk_is_not_written() {
        let mut head = None;
        let mut verifier = Verifier::new(100, Algorithm::Sha256);
        let mut target = Vec::new();
        write_chunk(&chunk(0, b"abc", 6), &mut head, &mut verifier, &mut target).expect("good");
        let mut bad = chunk(3, b"def", 6);
        bad.set_data(b"dxf".to_vec());
        assert!(write_chunk(&bad, &mut head, &mut verifier, &mut target).is_err());
        assert_eq!(target, b"abc");
        assert_eq!(verifier.received(), 3, "the next attempt continues after the last good byte");
        assert_eq!(head.expect("from the first chunk").total_bytes, 6);
    }

    #[test]
    fn a_source_is_measured_from_its_start() {
        let mut source = std::io::Cursor::new(b"hello".to_vec());
        source.set_position(3);
        let (total, digest) = measure(&mut source, Algorithm::Sha256).expect("memory");
        assert_eq!(total, 5);
        assert_eq!(digest, Hasher::sha256().digest_with(b"hello"));
    }
}
