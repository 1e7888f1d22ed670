//! Uploads and downloads: moves bytes between the network and the replica.
//!
//! All reads, writes, checksums and hashes run on the data pool; the gRPC threads only pass
//! messages. A stream holds one chunk at a time. So the number of streams bounds the memory, and a
//! slow side slows down the other.

use raftgrid_proto::limits::{ARTIFACT_BYTES_MAX, CHUNK_BYTES_MAX, SLOW_CHUNK_BYTES};
use std::sync::Arc;

use raftgrid_base::codec::{packed, patch};
use raftgrid_replica::ports::{CallError, Caller, Download, Purpose, Uploaded};
use raftgrid_rpc::chunk::{ChunkError, chunk_buffer};
use sha2::{Digest, Sha256};

use crate::context::{Context, Core};
use crate::failure::{Answer, Failure, invalid};
use crate::resources::resumable_uploads::{Key, PartialUpload, Progress};
use crate::serving::streams::{Incoming, Outgoing};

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
    /// Returns the size of the data after unpacking, or 0 if it isn't packed.
    fn unpacked_bytes(&self) -> u32 {
        0
    }
}

/// What each message of an upload has.
struct Part {
    offset: u64,
    checksum: u32,
    data: Vec<u8>,
    unpacked_bytes: usize,
}

impl Part {
    fn take_from(chunk: &mut impl UploadChunk) -> Self {
        let unpacked_bytes = chunk.unpacked_bytes() as usize;
        Self { offset: chunk.offset(), checksum: chunk.checksum(), data: chunk.take(), unpacked_bytes }
    }

    /// Blocks.
    fn write_to(self, upload: PartialUpload) -> Answer<PartialUpload> {
        let data = match self.unpacked_bytes {
            0 => Some(self.data),
            1..=CHUNK_BYTES_MAX => packed::unpack(&self.data, self.unpacked_bytes),
            _ => None,
        };
        let data = data.ok_or_else(|| invalid("unpacked_bytes", "is not the size of a packed chunk in `data`"))?;
        upload.write(self.offset, self.checksum, &data)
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
    let _permit = core.uploads.admit()?;
    let mut chunk = Part::take_from(&mut first);
    let key = key_of(&context.caller, &first);
    let head = first.head(context)?;
    if head.total_bytes.is_some_and(|total| total > ARTIFACT_BYTES_MAX) {
        return Err(ChunkError::TooLong(ARTIFACT_BYTES_MAX).into());
    }
    if !matches!(head.digest.len(), 0 | 32) {
        return Err(invalid("digest", "a SHA-256 has 32 bytes"));
    }
    // Without size and digest, two different uploads could have the same key.
    let key = key.filter(|_| head.checked && head.total_bytes.is_some() && head.digest.len() == 32);
    if let Some(key) = key.filter(|_| chunk.data.is_empty()) {
        match stream.next().await? {
            None => return Ok(Received::Progress(core.resumable_uploads.progress(&key))),
            Some(mut next) => chunk = Part::take_from(&mut next),
        }
    }
    let open_stream = key.map(|key| core.resumable_uploads.open_stream(key));
    let resumed = key.filter(|_| chunk.offset > 0).and_then(|key| core.resumable_uploads.resume(&key, chunk.offset));
    let total_bytes = head.total_bytes;
    // A broken stream can look like a complete one. Tensors have their own size, but artifacts don't.
    let end_is_unknown =
        matches!(head.purpose, Purpose::Artifact(_)) && total_bytes.is_none() && head.digest.is_empty();
    let mut upload = match resumed {
        Some(upload) => upload,
        None => begin(core, context, head).await?,
    };
    loop {
        if end_is_unknown && !chunk.data.is_empty() {
            return Err(invalid("total_bytes", "the first chunk must have it, or `digest`"));
        }
        core.metrics.uploaded_bytes.add(chunk.data.len() as u64);
        upload = core.data_pool.run(move || chunk.write_to(upload)).await??;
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
    let (bytes, caller) = (core.ports.bytes.clone(), context.caller.clone());
    let (purpose, total_bytes, announced) = (head.purpose, head.total_bytes, digest.clone());
    let upload = core.data_pool.run(move || bytes.begin_upload(&caller, purpose, total_bytes, announced)).await??;
    Ok(PartialUpload::new(upload, bytes_max, head.checked, digest))
}

/// Keeps an upload whose stream broke until it is resumed or expires.
async fn keep(core: &Arc<Core>, key: Key, upload: PartialUpload) {
    let dropped = core.resumable_uploads.keep(key, upload);
    // If the pool refuses the job, the uploads are dropped with it.
    let _ = core.data_pool.run(move || drop(dropped)).await;
}

/// Describes a download in its first chunk.
pub(crate) struct DownloadHead {
    pub(crate) version: u64,
    pub(crate) total_bytes: u64,
    pub(crate) digest: [u8; 32],
    pub(crate) artifact_id: u64,
}

/// A chunk of a download.
pub(crate) struct DownloadChunk {
    pub(crate) offset: u64,
    pub(crate) data: Vec<u8>,
    pub(crate) crc32c: u32,
    /// Above 0: `data` is a patch for this many bytes.
    pub(crate) patched_bytes: u32,
    /// In the first chunk only.
    pub(crate) head: Option<DownloadHead>,
}

/// What a download reads.
pub(crate) struct Opened {
    pub(crate) version: u64,
    pub(crate) download: Box<dyn Download>,
    /// Bytes that the client has. With them, chunks are sent as patches.
    pub(crate) base: Option<Box<dyn Download>>,
}

/// Opens a download and streams it from `offset`. Sends at least one chunk, so that the client
/// always gets the head.
pub(crate) async fn send<T>(
    core: &Arc<Core>,
    sink: &mut Outgoing<T>,
    offset: u64,
    slow_link: bool,
    open: impl FnOnce() -> Result<Opened, CallError> + Send + 'static,
    mut message: impl FnMut(DownloadChunk) -> T,
) -> Answer<()> {
    let _permit = core.downloads.admit()?;
    let mut opened = core.data_pool.run(open).await??;
    let total_bytes = opened.download.total_bytes();
    if offset > total_bytes {
        return Err(invalid("offset", format!("{offset} is beyond the end at {total_bytes}")));
    }
    let (digest, artifact_id) = (opened.download.digest(), opened.download.artifact_id());
    let mut head = Some(DownloadHead { version: opened.version, total_bytes, digest, artifact_id });
    let chunk_bytes = if slow_link { SLOW_CHUNK_BYTES } else { CHUNK_BYTES_MAX };
    sink.enable_batching();
    let mut at = offset;
    while at < total_bytes || head.is_some() {
        let (back, chunk) = core.data_pool.run(move || read_chunk(opened, at, chunk_bytes)).await??;
        opened = back;
        let length = chunk.data.len() as u64;
        at += if chunk.patched_bytes > 0 { u64::from(chunk.patched_bytes) } else { length };
        sink.feed(message(DownloadChunk { head: head.take(), ..chunk })).await?;
        core.metrics.downloaded_bytes.add(length);
    }
    Ok(())
}

fn read_chunk(mut opened: Opened, at: u64, chunk_bytes: usize) -> Answer<(Opened, DownloadChunk)> {
    let total_bytes = opened.download.total_bytes();
    let wanted = (total_bytes - at).min(chunk_bytes as u64) as usize;
    let mut data = chunk_buffer(wanted);
    let got = opened.download.read_at(at, &mut data)?;
    if got == 0 && wanted > 0 {
        let why = format!("the stored bytes end at {at} instead of {total_bytes}");
        return Err(Failure::from(CallError::Internal(why)));
    }
    data.truncate(got);
    let mut patched_bytes = 0;
    if let Some(base) = &mut opened.base {
        let mut old = chunk_buffer(got);
        if base.read_at(at, &mut old) == Ok(got) {
            let patch = patch::diff(&old, &data);
            if patch.len() < got {
                (data, patched_bytes) = (patch, got as u32);
            }
        } else {
            // The download can go on without it.
            opened.base = None;
        }
    }
    let crc32c = crc32c::crc32c(&data);
    Ok((opened, DownloadChunk { offset: at, data, crc32c, patched_bytes, head: None }))
}
