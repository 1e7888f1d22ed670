//! Makes the files of models on this machine: by a download, or by applying the update of a round.

use std::fs::File;
use std::io::{self, Read};
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use protobuf::Message;
use raftgrid_aggregation::slices::SliceClient;
use raftgrid_aggregation::{Outputs, RoundRule, Sink, Source, SourceError, apply_update};
use raftgrid_base::panics::contain;
use raftgrid_os::digest::Hasher;
use raftgrid_proto::limits::{ARTIFACT_BYTES_MAX, CHUNK_BYTES_MAX};
use raftgrid_proto::v1::{Combine, ModelChunk, ModelPart, ModelRequest, UpdateSlices};

use super::{folders, sealed};
use crate::control_plane::{ControlPlane, ControlPlaneError, Fetch};
use crate::limits::{FETCH_RETRIES_MAX, FETCH_RETRY_PAUSE_MS, MODEL_IN_MEMORY_BYTES_MAX};
use crate::table::TaskContext;
use crate::update_slices;

/// A complete model, update or optimizer state. It has no name, so a crash leaves nothing behind.
#[derive(Clone, Debug)]
pub(super) struct TensorFile {
    pub file: Arc<File>,
    pub total_bytes: u64,
}

impl Source for TensorFile {
    fn total_bytes(&self) -> u64 {
        self.total_bytes
    }

    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> Result<(), SourceError> {
        self.file.read_exact_at(buffer, offset).map_err(SourceError::new)
    }
}

/// A complete file. It has the digest in its `head`, unless it is an update.
pub(super) struct Download {
    /// The first chunk, without its data.
    pub head: ModelChunk,
    pub file: TensorFile,
}

/// Small files are in memory, and large ones in a folder.
pub(super) struct ModelFiles {
    folder: PathBuf,
}

/// A file that is being written.
struct Writer<'a> {
    files: &'a ModelFiles,
    file: Option<TensorFile>,
    /// For a file that is written in order.
    hash: Option<Hasher>,
}

impl Writer<'_> {
    fn create(&mut self, total_bytes: u64) -> io::Result<()> {
        let in_memory =
            if total_bytes <= MODEL_IN_MEMORY_BYTES_MAX { sealed::create().ok() } else { None };
        let file = in_memory.map_or_else(|| tempfile::tempfile_in(&self.files.folder), Ok)?;
        self.file = Some(TensorFile { file: Arc::new(file), total_bytes });
        Ok(())
    }

    fn write(&mut self, offset: u64, data: &[u8]) -> io::Result<()> {
        self.hash.iter_mut().for_each(|hash| hash.update(data));
        self.file.as_ref().ok_or(io::ErrorKind::NotFound)?.file.write_all_at(data, offset)
    }

    /// Returns `None` if the file was never created, or was hashed and has another digest.
    fn finish(self, digest: &[u8]) -> Option<TensorFile> {
        self.file.filter(|_| self.hash.is_none_or(|hash| hash.digest() == digest))
    }
}

impl Sink for Writer<'_> {
    fn begin(&mut self, total_bytes: u64) -> Result<(), SourceError> {
        self.create(total_bytes).map_err(SourceError::new)
    }

    fn write_at(&mut self, offset: u64, data: &[u8]) -> Result<(), SourceError> {
        self.write(offset, data).map_err(SourceError::new)
    }
}

fn is_same(head: &ModelChunk, other: &ModelChunk) -> bool {
    (head.version, head.total_bytes, &head.digest)
        == (other.version, other.total_bytes, &other.digest)
}

/// A download that several streams may continue.
struct Transfer<'a> {
    writer: Writer<'a>,
    head: Option<ModelChunk>,
    received: u64,
    /// The bytes so far are useless.
    is_spoiled: bool,
}

impl Transfer<'_> {
    fn add(&mut self, chunk: &ModelChunk, begins_stream: bool) -> Result<(), ControlPlaneError> {
        let disk_error = |error: io::Error| {
            ControlPlaneError::Internal(format!("failed to store a model: {error}"))
        };
        if self.head.is_none() {
            self.writer.create(chunk.total_bytes).map_err(disk_error)?;
        }
        let head =
            self.head.get_or_insert_with(|| ModelChunk { data: Vec::new(), ..chunk.clone() });
        let end = self.received + chunk.data.len() as u64;
        if (begins_stream && !is_same(head, chunk))
            || end > head.total_bytes.min(ARTIFACT_BYTES_MAX)
        {
            self.is_spoiled = true;
            return Err(ControlPlaneError::Unavailable(
                "the model differs from its first chunk".to_owned(),
            ));
        }
        self.writer.write(self.received, &chunk.data).map_err(disk_error)?;
        self.received = end;
        Ok(())
    }
}

impl ModelFiles {
    /// Starts with an empty folder.
    pub(super) fn new(folder: PathBuf) -> io::Result<Self> {
        folders::make_empty(&folder)?;
        Ok(Self { folder })
    }

    fn writer(&self, hash: Option<Hasher>) -> Writer<'_> {
        Writer { files: self, file: None, hash }
    }

    /// Copies a file that was verified before.
    pub(super) fn copy(&self, total_bytes: u64, body: &mut dyn Read) -> io::Result<TensorFile> {
        let mut writer = self.writer(None);
        let mut buffer = vec![0; CHUNK_BYTES_MAX];
        writer.create(total_bytes)?;
        for offset in (0..total_bytes).step_by(CHUNK_BYTES_MAX) {
            let data = &mut buffer[..(total_bytes - offset).min(CHUNK_BYTES_MAX as u64) as usize];
            body.read_exact(data)?;
            writer.write(offset, data)?;
        }
        Ok(writer.finish(&[]).expect("the file was created, and has no hash"))
    }

    /// Downloads a part of a version. If a stream breaks, the next one continues at the last byte
    /// received. Blocks.
    pub(super) fn download(
        &self,
        task: &TaskContext,
        part: ModelPart,
        version: u64,
        control_plane: &dyn ControlPlane,
    ) -> Result<Download, ControlPlaneError> {
        let mut request = request_of(task, part, Some(version));
        // The model that an update makes is checked instead.
        let hash = (part != ModelPart::PART_UPDATE).then(Hasher::sha256);
        let mut transfer =
            Transfer { writer: self.writer(hash), head: None, received: 0, is_spoiled: false };
        let mut retries = 0;
        loop {
            let mut begins = true;
            let fetched = control_plane.fetch_model(&request, &mut |chunk: &ModelChunk| {
                transfer.add(chunk, std::mem::take(&mut begins)).map(|()| Fetch::Continue)
            });
            let is_broken =
                fetched.as_ref().is_err_and(ControlPlaneError::retryable) && !transfer.is_spoiled;
            if is_broken && transfer.received > request.offset {
                retries = 0;
            } else if is_broken
                && transfer.received > 0
                && retries < FETCH_RETRIES_MAX
                && !task.is_fenced()
            {
                // The received part is worth waiting for the next leader.
                retries += 1;
                std::thread::sleep(Duration::from_millis(FETCH_RETRY_PAUSE_MS));
            } else {
                break fetched?;
            }
            request.set_offset(transfer.received);
        }
        let wrong = || {
            ControlPlaneError::Unavailable(
                "the model doesn't match its digest, size or version".to_owned(),
            )
        };
        let is_right =
            |head: &ModelChunk| head.total_bytes == transfer.received && head.version == version;
        let head = transfer.head.filter(is_right).ok_or_else(wrong)?;
        Ok(Download { file: transfer.writer.finish(&head.digest).ok_or_else(wrong)?, head })
    }

    /// Returns the next model and state. Fails unless the model has the BLAKE3 that `update` names.
    /// With `aggregators`, the download only says where the slices of the update are. Blocks.
    pub(super) fn apply(
        &self,
        model: &TensorFile,
        state: Option<&TensorFile>,
        update: &Download,
        aggregators: Option<&dyn SliceClient>,
    ) -> Result<(TensorFile, TensorFile), ControlPlaneError> {
        let head = &update.head;
        let state = state.map(|state| state as &dyn Source);
        let mut next_model = self.writer(Some(Hasher::blake3()));
        let mut next_state = self.writer(None);
        let applied = contain(|| {
            let rule =
                RoundRule::from_proto(head.get_optimizer(), &Combine::default(), head.version - 1)?;
            let outputs = Outputs { model: &mut next_model, state: &mut next_state };
            let Some(aggregators) = aggregators else {
                return apply_update(model, state, &update.file, &rule.optimizer, outputs);
            };
            let mut bytes = vec![0; update.file.total_bytes as usize];
            update.file.read_at(0, &mut bytes)?;
            let slices = UpdateSlices::parse_from_bytes(&bytes).map_err(SourceError::new)?;
            update_slices::apply((model, state), &rule, &slices, aggregators, outputs)
        });
        let failed = ControlPlaneError::Internal;
        applied
            .map_err(|panic| failed(panic.to_string()))?
            .map_err(|error| failed(error.to_string()))?;
        let next = next_model.finish(&head.model_blake3).zip(next_state.finish(&[]));
        next.ok_or_else(|| {
            failed(format!("this machine computes other bytes for model {}", head.version))
        })
    }
}

/// Returns the first chunk of a version of the job's model, or of the newest one.
pub(super) fn head_of(
    task: &TaskContext,
    version: Option<u64>,
    control_plane: &dyn ControlPlane,
) -> Result<ModelChunk, ControlPlaneError> {
    let mut head = None;
    control_plane.fetch_model(
        &request_of(task, ModelPart::PART_MODEL, version),
        &mut |chunk: &ModelChunk| {
            head = Some(chunk.clone());
            Ok(Fetch::Enough)
        },
    )?;
    head.ok_or_else(|| ControlPlaneError::Unavailable("the stream has no model".to_owned()))
}

fn request_of(task: &TaskContext, part: ModelPart, version: Option<u64>) -> ModelRequest {
    ModelRequest {
        job_id: task.job_id.clone(),
        task_id: task.task_id.clone(),
        lease_epoch: task.epoch,
        part,
        version: version.unwrap_or_default(),
        version_given: version.is_some(),
        ..ModelRequest::default()
    }
}
