//! Makes the files of models on this machine: by a download, or by applying the update of a round.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use raftgrid_aggregation::slices::{ApplyPlan, SliceHash, update_digest};
use raftgrid_aggregation::{
    Inputs, Outputs, ServerOptimizer, Sink, Source, SourceError, TrainError,
};
use raftgrid_os::parallel::try_map;
use raftgrid_proto::limits::{ARTIFACT_BYTES_MAX, CHUNK_BYTES_MAX};
use raftgrid_proto::v1::{ModelChunk, ModelPart, ModelRequest};

use super::{folders, sealed};
use crate::control_plane::{ControlPlane, ControlPlaneError, Fetch};
use crate::limits::{FETCH_RETRIES_MAX, FETCH_RETRY_PAUSE_MS, MODEL_IN_MEMORY_BYTES_MAX};
use crate::parallel::threads_for;
use crate::table::TaskContext;
use crate::update_slices::HashedSlice;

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

/// Each thread writes through a clone of its own.
impl Sink for TensorFile {
    fn begin(&mut self, total_bytes: u64) -> Result<(), SourceError> {
        self.file.set_len(total_bytes).map_err(SourceError::new)
    }

    fn write_at(&mut self, offset: u64, data: &[u8]) -> Result<(), SourceError> {
        self.file.write_all_at(data, offset).map_err(SourceError::new)
    }
}

/// A complete file. Only the checksums of its chunks were verified.
pub(super) struct Download {
    /// The first chunk, without its data.
    pub head: ModelChunk,
    pub file: TensorFile,
}

/// Small files are in memory, and large ones in a folder.
pub(super) struct ModelFiles {
    folder: PathBuf,
}

/// The results of an update.
pub(super) struct Applied {
    pub model: TensorFile,
    pub state: TensorFile,
    /// Of the slices that were applied.
    pub update_digest: [u8; 32],
}

/// Returns a slice of an update. Several threads call it, for slices in about their order.
pub(super) type SliceSource<'a> =
    dyn Fn(&ApplyPlan, usize) -> Result<HashedSlice, TrainError> + Sync + 'a;

fn is_same(head: &ModelChunk, other: &ModelChunk) -> bool {
    (head.version, head.total_bytes, &head.digest, &head.blake3)
        == (other.version, other.total_bytes, &other.digest, &other.blake3)
}

/// A download that several streams may continue.
struct Transfer<'a> {
    files: &'a ModelFiles,
    /// `None` before the first chunk.
    download: Option<Download>,
    received: u64,
    /// The bytes so far are useless.
    is_spoiled: bool,
}

impl Transfer<'_> {
    fn add(&mut self, chunk: &ModelChunk, begins_stream: bool) -> Result<(), ControlPlaneError> {
        let disk_error = |error: io::Error| {
            ControlPlaneError::Internal(format!("failed to store a model: {error}"))
        };
        let Download { head, file } = match &mut self.download {
            Some(download) => download,
            empty => empty.insert(Download {
                head: ModelChunk { data: Vec::new(), ..chunk.clone() },
                file: self.files.create(chunk.total_bytes).map_err(disk_error)?,
            }),
        };
        let end = self.received + chunk.data.len() as u64;
        if (begins_stream && !is_same(head, chunk))
            || end > head.total_bytes.min(ARTIFACT_BYTES_MAX)
        {
            self.is_spoiled = true;
            return Err(ControlPlaneError::Unavailable(
                "the model differs from its first chunk".to_owned(),
            ));
        }
        file.file.write_all_at(&chunk.data, self.received).map_err(disk_error)?;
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

    /// Returns an empty file that will get so many bytes.
    fn create(&self, total_bytes: u64) -> io::Result<TensorFile> {
        let in_memory =
            if total_bytes <= MODEL_IN_MEMORY_BYTES_MAX { sealed::create().ok() } else { None };
        let file = in_memory.map_or_else(|| tempfile::tempfile_in(&self.folder), Ok)?;
        Ok(TensorFile { file: Arc::new(file), total_bytes })
    }

    /// Copies a file that was verified before.
    pub(super) fn copy(&self, source: &dyn Source) -> Result<TensorFile, SourceError> {
        let total_bytes = source.total_bytes();
        let mut copy = self.create(total_bytes).map_err(SourceError::new)?;
        let mut buffer = vec![0; CHUNK_BYTES_MAX];
        for offset in (0..total_bytes).step_by(CHUNK_BYTES_MAX) {
            let data = &mut buffer[..(total_bytes - offset).min(CHUNK_BYTES_MAX as u64) as usize];
            source.read_at(offset, data)?;
            copy.write_at(offset, data)?;
        }
        Ok(copy)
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
        let mut transfer = Transfer { files: self, download: None, received: 0, is_spoiled: false };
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
        let is_whole = |Download { head, .. }: &Download| {
            head.total_bytes == transfer.received && head.version == version
        };
        transfer.download.filter(is_whole).ok_or_else(|| {
            ControlPlaneError::Unavailable("the model doesn't match its size or version".to_owned())
        })
    }

    /// Applies an update on all cores. It overwrites `state`, so that is lost after an error.
    /// Blocks.
    pub(super) fn apply(
        &self,
        model: &TensorFile,
        state: Option<TensorFile>,
        optimizer: &ServerOptimizer,
        slices: &SliceSource<'_>,
    ) -> Result<Applied, TrainError> {
        let inputs = || Inputs { model, state: state.as_ref().map(|state| state as &dyn Source) };
        let plan = ApplyPlan::new(inputs(), optimizer)?;
        let (model_bytes, state_bytes) = plan.output_bytes();
        let create = |total_bytes| self.create(total_bytes).map_err(SourceError::new);
        let mut next_model = create(model_bytes)?;
        let mut next_state = state.clone().map_or_else(|| create(state_bytes), Ok)?;
        plan.begin(&mut Outputs { model: &mut next_model, state: &mut next_state })?;
        let apply_slice = |index| -> Result<SliceHash, TrainError> {
            let HashedSlice { slice, hash } = slices(&plan, index)?;
            let outputs =
                &mut Outputs { model: &mut next_model.clone(), state: &mut next_state.clone() };
            plan.apply(index, inputs(), &[(optimizer, &slice)], outputs).map(|()| hash)
        };
        let hashes = try_map(0..plan.slicing().count(), threads_for(model_bytes), apply_slice)?;
        Ok(Applied { model: next_model, state: next_state, update_digest: update_digest(&hashes) })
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
