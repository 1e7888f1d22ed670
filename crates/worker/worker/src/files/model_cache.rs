//! Cache of models on this machine. Each model is made once, however many processes need it, and
//! verified.
//!
//! The worker computes a model from the one before it and the update of the round (decision 0067).
//! It downloads a whole model only if that isn't possible.

use std::collections::BTreeMap;
use std::fs::Permissions;
use std::io::Read;
use std::os::unix::fs::{FileExt, PermissionsExt};
use std::path::PathBuf;
use std::sync::Arc;

use parking_lot::Mutex;
use raftgrid_aggregation::slices::SliceClient;
use raftgrid_aggregation::{Layout, model_layout};
use raftgrid_crashpoint::{Point, reach};
use raftgrid_proto::v1::ModelPart;
use slog::{Logger, warn};

use super::model_files::{Download, ModelFiles, TensorFile, head_of};
use super::sealed;
use crate::control_plane::{ControlPlane, ControlPlaneError};
use crate::holder::CachedSums;
use crate::limits::{JOBS_WITH_MODELS_MAX, MODELS_KEPT, UPDATES_CHAINED_MAX};
use crate::table::TaskContext;

/// Identifies a model of a job. The version alone doesn't, because a restored cluster can compute
/// it again with other bytes.
#[derive(Clone, Debug)]
pub struct ModelId {
    version: u64,
    /// SHA-256.
    digest: Vec<u8>,
}

impl ModelId {
    /// Identifies a version, or the newest one if `version` is `None`. Asks the cluster, unless a
    /// step of this attempt has announced the digest.
    pub fn resolve(
        task: &TaskContext,
        version: Option<u64>,
        control_plane: &dyn ControlPlane,
    ) -> Result<Self, ControlPlaneError> {
        if let Some(version) = version
            && let Some(digest) = task.model_digest(version)
        {
            return Ok(Self { version, digest });
        }
        let head = head_of(task, version, control_plane)?;
        Ok(Self { version: head.version, digest: head.digest })
    }
}

/// A model whose content was verified.
#[derive(Clone, Debug)]
pub struct CachedModel {
    pub version: u64,
    /// SHA-256.
    pub digest: Vec<u8>,
    tensors: TensorFile,
    /// Whether processes may open the file, because it is sealed or read-only.
    is_shared: bool,
}

impl CachedModel {
    fn new(version: u64, digest: Vec<u8>, tensors: TensorFile) -> Self {
        // A file on disk can't be sealed.
        let is_shared = sealed::seal(&tensors.file).is_ok()
            || tensors.file.set_permissions(Permissions::from_mode(0o400)).is_ok();
        Self { version, digest, tensors, is_shared }
    }

    pub fn total_bytes(&self) -> u64 {
        self.tensors.total_bytes
    }

    /// Returns the names, types and shapes of the tensors, or `None` if the file is no model.
    pub fn layout(&self) -> Option<Layout> {
        model_layout(&self.tensors).ok()
    }

    /// Returns the location at which other processes can open the file, or `None` if the model has
    /// to be streamed.
    pub fn location(&self) -> Option<String> {
        sealed::location_of(&self.tensors.file).ok().filter(|_| self.is_shared)
    }

    /// Fills `buffer` with the bytes at `offset`. This works even after the cache has dropped the
    /// model.
    pub fn read_at(&self, offset: u64, buffer: &mut [u8]) -> std::io::Result<()> {
        self.tensors.file.read_exact_at(buffer, offset)
    }
}

#[derive(Clone)]
struct Entry {
    model: CachedModel,
    /// The optimizer's state. Only the newest model that this worker has computed has one.
    state: Option<TensorFile>,
}

type Slot = Arc<Mutex<Option<Entry>>>;
/// The group and name of a job, and the time of its submission. With the group, a task only gets
/// models that the cluster has given to its own group.
type JobKey = (String, String, i64);

fn key_of(task: &TaskContext) -> JobKey {
    (task.group.clone(), task.job_id.clone(), task.job_created_at_ms)
}

/// The cache.
pub struct Models {
    files: ModelFiles,
    aggregators: Arc<dyn SliceClient>,
    /// By (job, version). The lock of a slot makes concurrent requests for a model share the work.
    /// Slots are locked from newer to older ones only.
    slots: Mutex<BTreeMap<(JobKey, u64), Slot>>,
    /// The jobs that have slots, the least recently used first. Locked after `slots`.
    jobs: Mutex<Vec<JobKey>>,
    logger: Logger,
}

impl Models {
    /// Empties `folder`, which gets the large files.
    pub fn new(
        folder: PathBuf,
        aggregators: Arc<dyn SliceClient>,
        logger: Logger,
    ) -> std::io::Result<Self> {
        Ok(Self {
            files: ModelFiles::new(folder)?,
            aggregators,
            slots: Mutex::default(),
            jobs: Mutex::default(),
            logger,
        })
    }

    /// Returns the model of the task's job that has this version and digest. Blocks.
    pub fn get(
        &self,
        task: &TaskContext,
        id: &ModelId,
        control_plane: &dyn ControlPlane,
    ) -> Result<CachedModel, ControlPlaneError> {
        let version = id.version;
        let is_right = |entry: &Entry| entry.model.digest == id.digest;
        let recent =
            (key_of(task), version.saturating_sub(UPDATES_CHAINED_MAX))..(key_of(task), version);
        let recent: Vec<Slot> =
            self.slots.lock().range(recent).map(|(_, slot)| slot.clone()).collect();
        let slot = self.slot(&key_of(task), version);
        let mut slot = slot.lock();
        if let Some(entry) = slot.as_ref().filter(|entry| is_right(entry)) {
            return Ok(entry.model.clone());
        }
        let base = recent.iter().rev().find_map(|slot| slot.lock().clone());
        let entry = match base
            .map(|base| self.compute(task, base, version, control_plane))
            .transpose()
        {
            Ok(Some(entry)) if is_right(&entry) => entry,
            Err(error @ (ControlPlaneError::Unavailable(_) | ControlPlaneError::StaleLease(_))) => {
                return Err(error);
            }
            // Old updates are deleted.
            Ok(_) | Err(ControlPlaneError::NotFound(_)) => {
                self.download(task, version, control_plane)?
            }
            Err(error) => {
                warn!(
                    self.logger,
                    "failed to apply an update; downloading the model";
                    "job" => &task.job_id,
                    "cause" => %error
                );
                self.download(task, version, control_plane)?
            }
        };
        if !is_right(&entry) {
            return Err(ControlPlaneError::Unavailable(format!(
                "model {version} doesn't have the digest of its step"
            )));
        }
        reach(Point::ModelFetched);
        recent
            .iter()
            .for_each(|older| older.lock().iter_mut().for_each(|older| older.state = None));
        let model = slot.insert(entry).model.clone();
        reach(Point::ModelCached);
        Ok(model)
    }

    /// Keeps the first model that a process has made and the job has accepted, so that it needn't
    /// be downloaded. `body` must have this SHA-256. Does nothing if the cache has versions of the
    /// job.
    pub fn keep_first(
        &self,
        task: &TaskContext,
        total_bytes: u64,
        digest: &[u8],
        body: &mut dyn Read,
    ) -> std::io::Result<()> {
        let of_job = (key_of(task), 0)..=(key_of(task), u64::MAX);
        if self.slots.lock().range(of_job).next().is_some() {
            return Ok(());
        }
        let slot = self.slot(&key_of(task), 0);
        let mut slot = slot.lock();
        let model = CachedModel::new(0, digest.to_vec(), self.files.copy(total_bytes, body)?);
        *slot = Some(Entry { model, state: None });
        Ok(())
    }

    /// Applies the updates after `base`, up to `version`.
    fn compute(
        &self,
        task: &TaskContext,
        base: Entry,
        version: u64,
        control_plane: &dyn ControlPlane,
    ) -> Result<Entry, ControlPlaneError> {
        let download = |part, version| self.files.download(task, part, version, control_plane);
        (base.model.version..version).try_fold(base, |Entry { model, state }, before| {
            let holder = task.holder.as_ref().filter(|holder| holder.exchanges_slices());
            let slices =
                holder.and_then(|_| download(ModelPart::PART_UPDATE_SLICES, before + 1).ok());
            let is_sliced = slices.is_some();
            let sums =
                holder.map(|holder| CachedSums { holder, others: self.aggregators.as_ref() });
            // The update comes before the state, which is of no use without it.
            let update = slices.map_or_else(|| download(ModelPart::PART_UPDATE, before + 1), Ok)?;
            let state = match state {
                None if before > 0 => Some(download(ModelPart::PART_OPTIMIZER_STATE, before)?.file),
                state => state,
            };
            let apply = |update: Download, aggregators| -> Result<Entry, ControlPlaneError> {
                let (next, state) =
                    self.files.apply(&model.tensors, state.as_ref(), &update, aggregators)?;
                Ok(Entry {
                    model: CachedModel::new(before + 1, update.head.model_digest, next),
                    state: Some(state),
                })
            };
            match apply(
                update,
                sums.as_ref().filter(|_| is_sliced).map(|sums| sums as &dyn SliceClient),
            ) {
                Err(error) if is_sliced => {
                    warn!(self.logger, "failed to get an update from other workers; downloading it";
                        "job" => &task.job_id, "cause" => %error);
                    apply(download(ModelPart::PART_UPDATE, before + 1)?, None)
                }
                applied => applied,
            }
        })
    }

    fn download(
        &self,
        task: &TaskContext,
        version: u64,
        control_plane: &dyn ControlPlane,
    ) -> Result<Entry, ControlPlaneError> {
        let Download { head, file } =
            self.files.download(task, ModelPart::PART_MODEL, version, control_plane)?;
        Ok(Entry { model: CachedModel::new(version, head.digest, file), state: None })
    }

    fn slot(&self, job: &JobKey, version: u64) -> Slot {
        let mut slots = self.slots.lock();
        let slot = slots.entry((job.clone(), version)).or_default().clone();
        let of_job: Vec<_> = slots.keys().filter(|(other, _)| other == job).cloned().collect();
        for old in of_job
            .iter()
            .take(of_job.len().saturating_sub(MODELS_KEPT))
            .filter(|(_, old)| *old != version)
        {
            slots.remove(old);
        }
        let mut jobs = self.jobs.lock();
        jobs.retain(|other| other != job);
        jobs.push(job.clone());
        if jobs.len() > JOBS_WITH_MODELS_MAX {
            let oldest = jobs.remove(0);
            slots.retain(|(other, _), _| *other != oldest);
        }
        slot
    }
}
