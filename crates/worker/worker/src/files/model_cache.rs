//! Cache of models on this machine. Each model is fetched once, however many processes need it, and
//! verified. If a job has `update_bits`, a model is fetched as a patch for the one before it.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{Read, Write};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use raftgrid_base::codec::patch;
use raftgrid_crashpoint::{Point, reach};
use raftgrid_proto::limits::{CHUNK_BYTES_MAX, MODEL_BYTES_MAX};
use raftgrid_proto::v1::{ModelChunk, ModelRequest};
use sha2::{Digest, Sha256};

use super::folders;
use super::sealed;
use crate::control_plane::{ControlPlane, ControlPlaneError, Fetch};
use crate::limits::{
    FETCH_RETRIES_MAX, FETCH_RETRY_PAUSE_MS, MODEL_IN_MEMORY_BYTES_MAX, MODELS_KEPT, PATCHES_CHAINED_MAX,
};
use crate::table::TaskContext;

/// A model whose content was verified.
#[derive(Clone, Debug)]
pub struct CachedModel {
    pub version: u64,
    pub total_bytes: u64,
    /// SHA-256.
    pub digest: Vec<u8>,
    file: Arc<File>,
}

impl CachedModel {
    fn new(version: u64, total_bytes: u64, digest: [u8; 32], file: File) -> Self {
        if total_bytes <= MODEL_IN_MEMORY_BYTES_MAX {
            // Fails for a file on disk, which is streamed instead.
            let _is_a_file = sealed::seal(&file);
        }
        Self { version, total_bytes, digest: digest.to_vec(), file: Arc::new(file) }
    }

    /// Returns the location at which other processes can open the sealed file, or `None` if the model
    /// has to be streamed.
    pub fn location(&self) -> Option<String> {
        sealed::is_sealed(&self.file).then(|| sealed::location_of(&self.file).ok()).flatten()
    }

    /// Fills `buffer` with the bytes at `offset`. Returns fewer bytes only at the end. This works
    /// even after the cache has dropped the model.
    pub fn read_at(&self, offset: u64, buffer: &mut [u8]) -> std::io::Result<usize> {
        use std::os::unix::fs::FileExt;
        let mut filled = 0;
        while filled < buffer.len() {
            match self.file.read_at(&mut buffer[filled..], offset + filled as u64)? {
                0 => break,
                count => filled += count,
            }
        }
        Ok(filled)
    }

    /// Returns the bytes that the patch in `chunk` makes from this model, or `None` if it doesn't fit.
    fn patched(&self, chunk: &ModelChunk) -> Option<Vec<u8>> {
        let length = Some(chunk.patched_bytes as usize).filter(|length| *length <= CHUNK_BYTES_MAX)?;
        let mut old = vec![0; length];
        self.read_at(chunk.offset, &mut old).ok().filter(|read| *read == length)?;
        patch::apply(&old, chunk.get_data())
    }
}

type Slot = Arc<Mutex<Option<CachedModel>>>;
/// The group and name of a job, and the time of its submission. With the group, a task only gets
/// models that the cluster has given to its own group.
type JobKey = (String, String, i64);

fn key_of(task: &TaskContext) -> JobKey {
    (task.group.clone(), task.job_id.clone(), task.job_created_at_ms)
}

/// The cache. Large models are files in one folder.
pub struct Models {
    folder: PathBuf,
    /// By (job, version). The lock of a slot makes concurrent requests for a model share one fetch.
    slots: Mutex<BTreeMap<(JobKey, u64), Slot>>,
}

fn is_same(head: &ModelChunk, other: &ModelChunk) -> bool {
    let said = |chunk: &ModelChunk| (chunk.version, chunk.total_bytes, chunk.digest.clone());
    said(head) == said(other)
}

impl Models {
    /// Starts with an empty folder, because a crash may have left partial files.
    pub fn new(folder: PathBuf) -> std::io::Result<Self> {
        folders::make_empty(&folder)?;
        Ok(Self { folder, slots: Mutex::new(BTreeMap::new()) })
    }

    /// Returns a version of the task's job, or the newest one if `version` is `None`. Fetches it if
    /// it isn't cached.
    pub fn get(
        &self,
        task: &TaskContext,
        version: Option<u64>,
        control_plane: &dyn ControlPlane,
    ) -> Result<CachedModel, ControlPlaneError> {
        let Some(version) = version else {
            let model = self.fetch(task, None, None, control_plane)?;
            let slot = self.slot(&key_of(task), model.version);
            let mut slot = slot.lock();
            return Ok(slot.get_or_insert(model).clone());
        };
        let slot = self.slot(&key_of(task), version);
        let mut slot = slot.lock();
        let wanted = task.model_digest(version);
        if let Some(model) = slot.as_ref().filter(|model| wanted.as_ref().is_none_or(|digest| *digest == model.digest))
        {
            return Ok(model.clone());
        }
        let model = match self.fetch_patched(task, version, control_plane) {
            Ok(Some(model)) => model,
            Err(error) if error.retryable() => return Err(error),
            Ok(None) | Err(_) => self.fetch(task, Some(version), None, control_plane)?,
        };
        *slot = Some(model.clone());
        reach(Point::ModelCached);
        Ok(model)
    }

    /// Returns the version that the task's job will need next, if it is worth fetching before a
    /// step names it. That is so if the job's processes load models, and get them whole.
    pub fn next_version(&self, task: &TaskContext) -> Option<u64> {
        let of_job = (key_of(task), 0)..=(key_of(task), u64::MAX);
        let newest = self.slots.lock().range(of_job).next_back().map(|((_, version), _)| *version);
        newest.filter(|_| !task.has_rounded_updates())?.checked_add(1)
    }

    /// Keeps the first model that a process has made and the job has accepted, so that it needn't
    /// be downloaded. Does nothing if the cache has versions of the job.
    pub fn keep_first(&self, task: &TaskContext, total_bytes: u64, body: &mut dyn Read) -> std::io::Result<()> {
        let job = key_of(task);
        if self.slots.lock().keys().any(|(other, _)| *other == job) {
            return Ok(());
        }
        let slot = self.slot(&job, 0);
        let mut slot = slot.lock();
        let (mut file, mut hash) = (self.begin(total_bytes)?, Sha256::new());
        let (mut buffer, mut left) = (vec![0; CHUNK_BYTES_MAX], total_bytes);
        while left > 0 {
            let data = &mut buffer[..left.min(CHUNK_BYTES_MAX as u64) as usize];
            body.read_exact(data)?;
            hash.update(&*data);
            file.write_all(data)?;
            left -= data.len() as u64;
        }
        *slot = Some(CachedModel::new(0, total_bytes, hash.finalize().into(), file));
        Ok(())
    }

    /// Fetches a version as a patch for the one before it, which may be fetched in the same way.
    /// Returns `None` if the cache has no recent version to begin with.
    ///
    /// The caller holds the slot of `version`. Slots are locked from newer to older ones only.
    fn fetch_patched(
        &self,
        task: &TaskContext,
        version: u64,
        control_plane: &dyn ControlPlane,
    ) -> Result<Option<CachedModel>, ControlPlaneError> {
        if !task.has_rounded_updates() {
            return Ok(None);
        }
        let recent = (key_of(task), version.saturating_sub(PATCHES_CHAINED_MAX))..(key_of(task), version);
        let recent: Vec<Slot> = self.slots.lock().range(recent).map(|(_, slot)| slot.clone()).collect();
        if !recent.iter().any(|slot| slot.lock().is_some()) {
            return Ok(None);
        }
        let base = self.get(task, Some(version - 1), control_plane)?;
        self.fetch(task, Some(version), Some(&base), control_plane).map(Some)
    }

    fn slot(&self, job: &JobKey, version: u64) -> Slot {
        let mut slots = self.slots.lock();
        let slot = slots.entry((job.clone(), version)).or_default().clone();
        let of_job: Vec<_> = slots.keys().filter(|(other, _)| other == job).cloned().collect();
        for old in of_job.iter().take(of_job.len().saturating_sub(MODELS_KEPT)).filter(|(_, old)| *old != version) {
            slots.remove(old);
        }
        while slots.len() > MODELS_KEPT * 4 {
            let Some(other) = slots.keys().find(|(other, _)| other != job).cloned() else { break };
            slots.remove(&other);
        }
        slot
    }

    fn cached(&self, job: &JobKey, version: u64, digest: &[u8]) -> Option<CachedModel> {
        let slot = self.slots.lock().get(&(job.clone(), version)).cloned()?;
        // Another thread is fetching this version. Fetch it here too instead of blocking in the
        // middle of a stream.
        let slot = slot.try_lock()?;
        slot.clone().filter(|model| model.digest == digest)
    }

    /// Creates a file without a name. So a crash leaves nothing behind, and readers can continue
    /// after the model leaves the cache.
    fn begin(&self, total_bytes: u64) -> std::io::Result<File> {
        let in_memory = if total_bytes <= MODEL_IN_MEMORY_BYTES_MAX { sealed::create().ok() } else { None };
        in_memory.map_or_else(|| tempfile::tempfile_in(&self.folder), Ok)
    }

    /// With a `base`, wrong bytes cause an error that isn't retryable, because the same patch would
    /// be wrong again.
    fn fetch(
        &self,
        task: &TaskContext,
        version: Option<u64>,
        base: Option<&CachedModel>,
        control_plane: &dyn ControlPlane,
    ) -> Result<CachedModel, ControlPlaneError> {
        let disk_error =
            |error: std::io::Error| ControlPlaneError::Internal(format!("failed to store a model: {error}"));
        let mut request = ModelRequest::new();
        request.set_job_id(task.job_id.clone());
        request.set_task_id(task.task_id.clone());
        request.set_lease_epoch(task.epoch);
        request.set_version(version.unwrap_or_default());
        request.set_version_given(version.is_some());
        if let Some(base) = base {
            request.set_base_version(base.version);
            request.set_base_digest(base.digest.clone());
        }
        let wrong_bytes = |why: &str| match base {
            Some(_) => ControlPlaneError::Invalid(why.to_owned()),
            None => ControlPlaneError::Unavailable(why.to_owned()),
        };
        let mut file: Option<File> = None;
        let mut hash = Sha256::new();
        let mut head: Option<ModelChunk> = None;
        let mut received = 0u64;
        let mut known = None;
        let (mut before, mut wrong, mut retries) = (0, false, 0);
        loop {
            let mut begins = true;
            let fetched = control_plane.fetch_model(&request, &mut |chunk: &ModelChunk| {
                if std::mem::take(&mut begins) {
                    match &head {
                        Some(head) if !is_same(head, chunk) => {
                            wrong = true;
                            return Err(ControlPlaneError::Unavailable(
                                "the model changed while it was fetched".to_owned(),
                            ));
                        }
                        Some(_) => {}
                        None => {
                            let mut first = chunk.clone();
                            first.clear_data();
                            if version.is_none() {
                                known = self.cached(&key_of(task), first.get_version(), first.get_digest());
                            }
                            head = Some(first);
                            if known.is_some() {
                                return Ok(Fetch::Enough);
                            }
                        }
                    }
                }
                let patched;
                let data = if chunk.patched_bytes == 0 {
                    chunk.get_data()
                } else {
                    patched = base.and_then(|base| base.patched(chunk));
                    wrong = patched.is_none();
                    patched.as_deref().ok_or_else(|| wrong_bytes("a patch doesn't fit the cached model"))?
                };
                received += data.len() as u64;
                if received > MODEL_BYTES_MAX {
                    return Err(ControlPlaneError::Invalid(format!("the model has more than {MODEL_BYTES_MAX} bytes")));
                }
                hash.update(data);
                let total_bytes = head.as_ref().map_or(0, ModelChunk::get_total_bytes);
                if received > total_bytes {
                    wrong = true;
                    return Err(wrong_bytes("the model has more bytes than announced"));
                }
                let file = match &mut file {
                    Some(file) => file,
                    None => file.insert(self.begin(total_bytes).map_err(disk_error)?),
                };
                file.write_all(data).map_err(disk_error)?;
                Ok(Fetch::Continue)
            });
            let may_wait = task.has_rounded_updates() && received > 0 && !wrong && !task.is_fenced();
            match fetched {
                // The stream broke. The next replica continues at the last byte received. The loop
                // ends, because retries without progress are limited.
                Err(ControlPlaneError::Unavailable(_)) if received > before && !wrong => {
                    (before, retries) = (received, 0)
                }
                // On a slow link, the received part is worth waiting for the next leader.
                Err(ControlPlaneError::Unavailable(_)) if may_wait && retries < FETCH_RETRIES_MAX => {
                    retries += 1;
                    std::thread::sleep(Duration::from_millis(FETCH_RETRY_PAUSE_MS));
                }
                other => {
                    other?;
                    break;
                }
            }
            request.set_offset(received);
            request.set_version(head.as_ref().map_or(0, ModelChunk::get_version));
            request.set_version_given(true);
        }
        if let Some(known) = known {
            return Ok(known);
        }
        let empty = || ControlPlaneError::Unavailable("the stream has no model".to_owned());
        let (head, file) = (head.ok_or_else(empty)?, file.ok_or_else(empty)?);
        let digest: [u8; 32] = hash.finalize().into();
        let wanted = task.model_digest(head.get_version());
        let right = received == head.get_total_bytes()
            && head.get_digest() == digest
            && wanted.is_none_or(|wanted| wanted == digest)
            && version.is_none_or(|version| version == head.get_version());
        if !right {
            return Err(wrong_bytes("the model doesn't match its digest, size or version"));
        }
        let model = CachedModel::new(head.get_version(), received, digest, file);
        reach(Point::ModelFetched);
        Ok(model)
    }
}
