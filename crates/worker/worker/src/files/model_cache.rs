//! Cache of models on this machine. Each model is made once, however many processes need it.
//!
//! The worker computes a model from the one before it and the update of the round (decision 0067).
//! It downloads a whole model only if that isn't possible. Usually no replica has computed the
//! model, so each gradient names its BLAKE3, and the ledger compares them (decision 0088).

use std::collections::BTreeMap;
use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::sync::Arc;

use parking_lot::Mutex;
use raftgrid_aggregation::slices::SliceClient;
use raftgrid_aggregation::{Source, SourceError};
use raftgrid_crashpoint::{Point, reach};
use raftgrid_proto::v1::ModelPart;
use slog::{Logger, warn};

use super::model_files::{Download, ModelFiles, TensorFile, head_of};
use super::model_update::ModelUpdate;
use super::sealed;
use crate::control_plane::{ControlPlane, ControlPlaneError};
use crate::limits::{JOBS_WITH_MODELS_MAX, MODELS_KEPT, UPDATES_CHAINED_MAX};
use crate::parallel::blake3_of;
use crate::table::{ModelId, TaskContext};

/// Identifies a version, or the newest one if `version` is `None`. Asks the cluster, unless a step
/// of this attempt has announced the model.
pub fn resolve(
    task: &TaskContext,
    version: Option<u64>,
    control_plane: &dyn ControlPlane,
) -> Result<ModelId, ControlPlaneError> {
    if let Some(announced) = version.and_then(|version| task.announced_model(version)) {
        return Ok(announced);
    }
    let head = head_of(task, version, control_plane)?;
    Ok(ModelId { version: head.version, id: head.model_id, blake3: head.model_blake3 })
}

/// A complete model, which no longer changes.
#[derive(Clone, Debug)]
pub struct CachedModel {
    pub version: u64,
    /// See `ShardStep::model_id`.
    pub id: Vec<u8>,
    /// Of the file on this machine.
    pub blake3: [u8; 32],
    tensors: TensorFile,
    /// Whether processes may open the file, because it is sealed or read-only.
    is_shared: bool,
}

impl CachedModel {
    fn new(version: u64, id: Vec<u8>, tensors: TensorFile) -> Result<Self, SourceError> {
        // A file on disk can't be sealed.
        let is_shared = sealed::seal(&tensors.file).is_ok()
            || tensors.file.set_permissions(Permissions::from_mode(0o400)).is_ok();
        Ok(Self { version, id, blake3: blake3_of(&tensors)?, tensors, is_shared })
    }

    /// Returns whether it has this BLAKE3, or that is empty because the cluster doesn't know it.
    fn may_have(&self, blake3: &[u8]) -> bool {
        blake3.is_empty() || self.blake3 == blake3
    }

    /// Returns the location at which other processes can open the file, or `None` if the model has
    /// to be streamed.
    pub fn location(&self) -> Option<String> {
        sealed::location_of(&self.tensors.file).ok().filter(|_| self.is_shared)
    }
}

/// It stays readable after the cache has dropped it.
impl Source for CachedModel {
    fn total_bytes(&self) -> u64 {
        self.tensors.total_bytes
    }

    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> Result<(), SourceError> {
        self.tensors.read_at(offset, buffer)
    }
}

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

fn unreadable(error: SourceError) -> ControlPlaneError {
    ControlPlaneError::Internal(error.to_string())
}

fn damaged() -> ControlPlaneError {
    ControlPlaneError::Unavailable("the download doesn't match its digest".to_owned())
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

    /// Returns this model of the task's job. Blocks.
    pub fn get(
        &self,
        task: &TaskContext,
        id: &ModelId,
        control_plane: &dyn ControlPlane,
    ) -> Result<CachedModel, ControlPlaneError> {
        let version = id.version;
        let is_right = |entry: &Entry| entry.model.id == id.id && entry.model.may_have(&id.blake3);
        let recent =
            (key_of(task), version.saturating_sub(UPDATES_CHAINED_MAX))..(key_of(task), version);
        let recent: Vec<Slot> =
            self.slots.lock().range(recent).map(|(_, slot)| slot.clone()).collect();
        let slot = self.slot(&key_of(task), version);
        let mut slot = slot.lock();
        if let Some(entry) = slot.as_ref().filter(|entry| is_right(entry)) {
            return Ok(entry.model.clone());
        }
        // If this machine has computed other bytes before, it would do so again.
        let base = recent.iter().rev().find(|base| slot.is_none() && base.lock().is_some());
        let computed = base.map(|base| self.compute(task, base, version, control_plane));
        let entry = match computed.transpose().map(Option::flatten) {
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
                "model {version} is not the one that its step names"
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
    /// be downloaded. `file` must have this SHA-256. Does nothing if the cache has versions of the
    /// job.
    pub fn keep_first(
        &self,
        task: &TaskContext,
        sha256: &[u8],
        file: &dyn Source,
    ) -> Result<(), SourceError> {
        let of_job = (key_of(task), 0)..=(key_of(task), u64::MAX);
        if self.slots.lock().range(of_job).next().is_some() {
            return Ok(());
        }
        let slot = self.slot(&key_of(task), 0);
        let mut slot = slot.lock();
        let model = CachedModel::new(0, sha256.to_vec(), self.files.copy(file)?)?;
        *slot = Some(Entry { model, state: None });
        Ok(())
    }

    /// Applies the updates after the model in `base`, up to `version`. Returns `None` if they
    /// belong to other models, or give other bytes than the cluster knows.
    fn compute(
        &self,
        task: &TaskContext,
        base: &Slot,
        version: u64,
        control_plane: &dyn ControlPlane,
    ) -> Result<Option<Entry>, ControlPlaneError> {
        let mut base = base.lock();
        let Some(base) = base.as_mut() else { return Ok(None) };
        let mut newest = self.next(task, base, control_plane)?;
        while let Some(entry) = newest.as_mut().filter(|entry| entry.model.version < version) {
            newest = self.next(task, entry, control_plane)?;
        }
        Ok(newest)
    }

    /// Applies one update. The result takes the optimizer's state of `base`.
    fn next(
        &self,
        task: &TaskContext,
        base: &mut Entry,
        control_plane: &dyn ControlPlane,
    ) -> Result<Option<Entry>, ControlPlaneError> {
        let before = base.model.version;
        // The update comes before the state, which is of no use without it.
        let update = ModelUpdate::find(&self.files, task, before + 1, control_plane)?;
        if update.head().base_model_id != base.model.id {
            return Ok(None);
        }
        let state = match base.state.take() {
            None if before > 0 => Some(self.download_state(task, before, control_plane)?),
            state => state,
        };
        let aggregators = self.aggregators.as_ref();
        let applied = update.apply(&base.model.tensors, state, aggregators, &self.logger)?;
        let id = update.head().model_id.clone();
        let model = CachedModel::new(before + 1, id, applied.model).map_err(unreadable)?;
        let is_right = model.may_have(&update.head().model_blake3);
        Ok(is_right.then_some(Entry { model, state: Some(applied.state) }))
    }

    fn download_state(
        &self,
        task: &TaskContext,
        version: u64,
        control_plane: &dyn ControlPlane,
    ) -> Result<TensorFile, ControlPlaneError> {
        let Download { head, file } =
            self.files.download(task, ModelPart::PART_OPTIMIZER_STATE, version, control_plane)?;
        if head.blake3.is_empty() {
            // A migrated state has only a SHA-256. The replicas then compute the next model.
            return Err(ControlPlaneError::NotFound(format!("state {version} has no BLAKE3")));
        }
        let is_intact = head.blake3 == blake3_of(&file).map_err(unreadable)?;
        is_intact.then_some(file).ok_or_else(damaged)
    }

    fn download(
        &self,
        task: &TaskContext,
        version: u64,
        control_plane: &dyn ControlPlane,
    ) -> Result<Entry, ControlPlaneError> {
        let Download { head, file } =
            self.files.download(task, ModelPart::PART_MODEL, version, control_plane)?;
        let model = CachedModel::new(version, head.model_id, file).map_err(unreadable)?;
        let is_intact = head.model_blake3 == model.blake3;
        is_intact.then_some(Entry { model, state: None }).ok_or_else(damaged)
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
