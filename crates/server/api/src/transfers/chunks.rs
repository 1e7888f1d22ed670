//! Uploads and downloads: moves bytes between the network and the replica.
//!
//! All reads, writes, checksums and hashes run on the data pool; the gRPC threads only pass
//! messages. A stream holds one chunk at a time. So the number of streams bounds the memory, and a
//! slow side slows down the other.

use raftgrid_proto::limits::{ARTIFACT_BYTES_MAX, CHUNK_BYTES};
use std::sync::Arc;

use raftgrid_proto::v1::Consistency;
use raftgrid_replica::ports::{Algorithm, CallError, Caller, Download, Purpose, Uploaded};
use raftgrid_rpc::chunk::{ChunkError, chunk_buffer};
use sha2::{Digest, Sha256};

use crate::calls::read;
use crate::context::Context;
use crate::failure::{Answer, Failure, invalid};
use crate::resources::pool::Gate;
use crate::resources::resumable_uploads::{Key, PartialUpload, Progress};
use crate::serving::streams::{Incoming, Outgoing};
use crate::shared::Core;

/// What the first chunk says about an upload.
pub(crate) struct UploadHead {
    pub(crate) purpose: Purpose,
    /// `None` if the client doesn't know the size.
    pub(crate) total_bytes: Option<u64>,
    /// SHA-256, or empty.
    pub(crate) digest: Vec<u8>,
    /// Whether the chunks have offsets and checksums.
    pub(crate) checked: bool,
}

impl UploadHead {
    fn has_digest(&self) -> bool {
        let has_blake3 = match &self.purpose {
            Purpose::Gradient(meta) => meta.blake3.is_some(),
            Purpose::Artifact(meta) => meta.blake3.is_some(),
            // Its chunk has one.
            Purpose::Fragment { .. } => true,
            Purpose::InitModel(_) | Purpose::Value => false,
        };
        has_blake3 || !self.digest.is_empty()
    }
}

/// Returns `None` for an empty field.
pub(crate) fn optional_digest(name: &str, field: &[u8]) -> Answer<Option<[u8; 32]>> {
    let digest = (!field.is_empty()).then(|| field.try_into());
    digest.transpose().map_err(|_| invalid(name, "must have 32 bytes"))
}

/// Returns the SHA-256 and the BLAKE3 of a download. At least one of them is empty.
pub(crate) fn digests_of(download: &dyn Download) -> (Vec<u8>, Vec<u8>) {
    let digest = if download.has_digest() { download.digest().to_vec() } else { Vec::new() };
    match download.algorithm() {
        Algorithm::Sha256 => (digest, Vec::new()),
        Algorithm::Blake3 => (Vec::new(), digest),
    }
}

/// A message of an upload.
pub(crate) trait UploadChunk: Send + 'static {
    /// Takes the description of the upload out of the first chunk.
    fn head(&mut self, context: &Context) -> Answer<UploadHead>;
    /// Encodes what the first chunk says about the upload, without offset, checksum and data.
    /// Returns `None` if uploads of this kind can't be resumed.
    fn identity(&self) -> Option<Vec<u8>>;
    fn offset(&self) -> u64;
    fn checksum(&self) -> u32;
    /// Takes the data out of the chunk.
    fn take(&mut self) -> Vec<u8>;
}

/// What each message of an upload has.
struct Part {
    offset: u64,
    checksum: u32,
    data: Vec<u8>,
}

impl Part {
    fn take_from(chunk: &mut impl UploadChunk) -> Self {
        Self { offset: chunk.offset(), checksum: chunk.checksum(), data: chunk.take() }
    }
}

/// The result of a stream of chunks.
pub(crate) enum Received {
    Stored(Uploaded),
    /// The stream had no data: the client asks how much of the upload is here.
    Progress(Progress),
}

/// Receives an upload and stores it. A stream that begins at a later offset resumes an earlier one.
pub(crate) async fn receive<C: UploadChunk>(
    core: &Arc<Core>,
    context: &Context,
    stream: &mut Incoming<C>,
) -> Answer<Received> {
    let Some(mut first) = stream.next().await? else {
        return Err(invalid("data", "the stream has no chunks"));
    };
    let mut chunk = Part::take_from(&mut first);
    let key = key_of(&context.caller, &first);
    let head = first.head(context)?;
    let _permit = gate_of(core, &head.purpose).admit()?;
    check_head(&head)?;
    if matches!(&head.purpose, Purpose::Gradient(meta) if meta.lease_epoch == 0) {
        // Its round is that of the model that the sender got last. A follower may not have applied
        // that yet.
        read(core, Consistency::LINEARIZABLE).await?;
    }
    // Without size and digest, two different uploads could have the same key.
    let key = key.filter(|_| head.checked && head.total_bytes.is_some() && head.has_digest());
    if let Some(key) = key.filter(|_| chunk.data.is_empty()) {
        match stream.next().await? {
            None => return Ok(Received::Progress(core.resumable_uploads.progress(&key))),
            Some(mut next) => chunk = Part::take_from(&mut next),
        }
    }
    let open_stream = key.map(|key| core.resumable_uploads.open_stream(key));
    let resumed = key
        .filter(|_| chunk.offset > 0)
        .and_then(|key| core.resumable_uploads.resume(&key, chunk.offset));
    let total_bytes = head.total_bytes;
    // A broken stream can look like a complete one. Tensors have their own size, but artifacts
    // don't.
    let end_is_unknown =
        matches!(head.purpose, Purpose::Artifact(_)) && total_bytes.is_none() && !head.has_digest();
    let mut upload = match resumed {
        Some(upload) => upload,
        None => begin(core, context, head).await?,
    };
    loop {
        if end_is_unknown && !chunk.data.is_empty() {
            return Err(invalid("total_bytes", "the first chunk must have it, or `digest`"));
        }
        core.metrics.uploaded_bytes.inc_by(chunk.data.len() as u64);
        upload = core
            .data_pool
            .run(move || upload.write(chunk.offset, chunk.checksum, &chunk.data))
            .await??;
        match stream.next().await {
            Ok(Some(mut next)) => chunk = Part::take_from(&mut next),
            Ok(None) => break,
            Err(broken) => {
                if let Some(key) = key {
                    keep(core, key, upload).await;
                }
                return Err(broken);
            }
        }
    }
    if let Some(expected) = total_bytes.filter(|total| *total != upload.received()) {
        let got = upload.received();
        // A connection that breaks between two chunks looks like the end of the stream.
        if let Some(key) = key {
            keep(core, key, upload).await;
        }
        return Err(ChunkError::Short { got, expected }.into());
    }
    drop(open_stream);
    finish(core, upload).await
}

fn gate_of<'a>(core: &'a Core, purpose: &Purpose) -> &'a Gate {
    match purpose {
        Purpose::Fragment { .. } => &core.fragment_uploads,
        _ => &core.uploads,
    }
}

fn check_head(head: &UploadHead) -> Answer<()> {
    if head.total_bytes.is_some_and(|total| total > ARTIFACT_BYTES_MAX) {
        return Err(ChunkError::TooLong(ARTIFACT_BYTES_MAX).into());
    }
    if !matches!(head.digest.len(), 0 | 32) {
        return Err(invalid("digest", "a SHA-256 has 32 bytes"));
    }
    Ok(())
}

async fn finish(core: &Core, upload: PartialUpload) -> Answer<Received> {
    // `finish` blocks, because it hashes and fsyncs, and then answers through its callback.
    let (sender, stored) = futures::channel::oneshot::channel();
    core.data_pool
        .run(move || {
            upload.finish(Box::new(move |outcome| {
                let _ = sender.send(outcome);
            }))
        })
        .await?;
    stored.await.unwrap_or(Err(CallError::Unknown)).map(Received::Stored).map_err(Failure::from)
}

fn key_of(caller: &Caller, first: &impl UploadChunk) -> Option<Key> {
    let mut hash = Sha256::new();
    let identity = first.identity()?;
    hash.update((caller.principal.len() as u64).to_le_bytes());
    hash.update(&caller.principal);
    hash.update(identity);
    Some(hash.finalize().into())
}

async fn begin(core: &Core, context: &Context, head: UploadHead) -> Answer<PartialUpload> {
    let bytes_max = head.total_bytes.unwrap_or(ARTIFACT_BYTES_MAX);
    let digest = (!head.digest.is_empty()).then_some(head.digest);
    let bytes = core.ports.bytes.clone();
    let caller = context.caller.clone();
    let purpose = head.purpose;
    let total_bytes = head.total_bytes;
    let announced = digest.clone();
    let upload = core
        .data_pool
        .run(move || bytes.begin_upload(&caller, purpose, total_bytes, announced))
        .await??;
    Ok(PartialUpload::new(upload, bytes_max, head.checked, digest))
}

/// Keeps an upload whose stream broke until it is resumed or expires.
async fn keep(core: &Arc<Core>, key: Key, upload: PartialUpload) {
    let dropped = core.resumable_uploads.keep(key, upload);
    // If the pool refuses the job, the uploads are dropped with it.
    let _ = core.data_pool.run(move || drop(dropped)).await;
}

/// A chunk of a download.
pub(crate) struct DownloadChunk {
    pub(crate) offset: u64,
    pub(crate) data: Vec<u8>,
    pub(crate) crc32c: u32,
}

/// Streams a download from `offset`. `open` returns it, and the message that describes it. That
/// becomes the first chunk, even if no bytes are left. `fill` puts the data into a message.
pub(crate) async fn send<T: Default + Send + 'static>(
    core: &Arc<Core>,
    sink: &mut Outgoing<T>,
    offset: u64,
    open: impl FnOnce() -> Result<(Box<dyn Download>, T), CallError> + Send + 'static,
    mut fill: impl FnMut(T, DownloadChunk) -> T,
) -> Answer<()> {
    let _permit = core.downloads.admit()?;
    let (mut download, head) = core.data_pool.run(open).await??;
    let total_bytes = download.total_bytes();
    if offset > total_bytes {
        return Err(invalid("offset", format!("{offset} is beyond the end at {total_bytes}")));
    }
    sink.enable_batching();
    let mut at = offset;
    let mut head = Some(head);
    while at < total_bytes || head.is_some() {
        let (back, chunk) = core.data_pool.run(move || read_chunk(download, at)).await??;
        download = back;
        let length = chunk.data.len() as u64;
        at += length;
        sink.feed(fill(head.take().unwrap_or_default(), chunk)).await?;
        core.metrics.downloaded_bytes.inc_by(length);
    }
    Ok(())
}

fn read_chunk(
    mut download: Box<dyn Download>,
    at: u64,
) -> Answer<(Box<dyn Download>, DownloadChunk)> {
    let total_bytes = download.total_bytes();
    let wanted = (total_bytes - at).min(CHUNK_BYTES as u64) as usize;
    let mut data = chunk_buffer(wanted);
    let got = download.read_at(at, &mut data)?;
    if got == 0 && wanted > 0 {
        let why = format!("the stored bytes end at {at} instead of {total_bytes}");
        return Err(Failure::from(CallError::Internal(why)));
    }
    data.truncate(got);
    let crc32c = crc32c::crc32c(&data);
    Ok((download, DownloadChunk { offset: at, data, crc32c }))
}
