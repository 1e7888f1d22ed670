//! Finds and opens the models of jobs. Keeps the tensor names and shapes of the newest models in
//! memory, because each gradient is checked against them.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use raftgrid_aggregation::{Layout, model_layout};
use raftgrid_proto::v1::{JobPhase, JobRow};
use raftgrid_state_machine::{Rows, views};

use crate::artifacts::repairing_reader::RepairingReader;
use crate::artifacts::sources::{ArtifactSource, SpooledFile, read_tensors};
use crate::artifacts::store::Artifacts;
use crate::limits::LAYOUTS_KEPT_MAX;
use crate::ports::{CallError, Download, ModelQuery};

pub(crate) struct Models {
    artifacts: Arc<Artifacts>,
    /// By artifact id. The highest ids are the newest models.
    layouts: Mutex<BTreeMap<u64, Arc<Layout>>>,
    /// The models that this replica has summed and is storing, by job sequence and version.
    offered: Mutex<BTreeMap<(u64, u64), SpooledFile>>,
}

/// Workers can download a model before its commit, as long as this exists.
pub(crate) struct Offer<'a> {
    models: &'a Models,
    key: (u64, u64),
}

impl Drop for Offer<'_> {
    fn drop(&mut self) {
        self.models.offered.lock().remove(&self.key);
    }
}

impl Models {
    pub(crate) fn new(artifacts: Arc<Artifacts>) -> Self {
        Self { artifacts, layouts: Mutex::default(), offered: Mutex::default() }
    }

    /// `file` must be the result of a sealed round, so that no other model can get this version.
    pub(crate) fn offer(&self, job: &JobRow, version: u64, file: SpooledFile) -> Offer<'_> {
        let key = (job.sequence, version);
        self.offered.lock().insert(key, file);
        Offer { models: self, key }
    }

    pub(crate) fn offered(&self, job: &JobRow, version: u64) -> Option<SpooledFile> {
        self.offered.lock().get(&(job.sequence, version)).cloned()
    }

    /// Returns the names, types and shapes of a model's tensors. Fails with `Invalid` if the artifact
    /// isn't a model. Blocks.
    pub(crate) fn layout(&self, artifact_id: u64) -> Result<Arc<Layout>, CallError> {
        if let Some(found) = self.layouts.lock().get(&artifact_id) {
            return Ok(found.clone());
        }
        let model = ArtifactSource::open(&self.artifacts, artifact_id)?;
        let layout = Arc::new(read_tensors(|| model_layout(&model))?.map_err(|why| CallError::Invalid(why.0))?);
        let mut layouts = self.layouts.lock();
        layouts.insert(artifact_id, layout.clone());
        while layouts.len() > LAYOUTS_KEPT_MAX {
            layouts.pop_first();
        }
        Ok(layout)
    }

    /// Opens a model for streaming. Returns its version and bytes. Blocks.
    pub(crate) fn open(&self, query: &ModelQuery) -> Result<(u64, Box<dyn Download>), CallError> {
        let (rows, position) = self.artifacts.views.view();
        let behind = || CallError::Unavailable("this replica has not applied the model yet; try again".to_owned());
        if query.lease_epoch > position {
            return Err(behind());
        }
        let job = job_of(rows.as_ref(), query)?;
        if !job.get_job().has_model {
            return Err(CallError::Unavailable(format!("job {} has no model yet", job.get_job().job_id)));
        }
        let newest = job.get_job().model_version;
        let version = query.version.unwrap_or(newest);
        let artifact_id = if version == newest {
            job.get_job().model_artifact.parse().unwrap_or(0)
        } else {
            views::round_of(rows.as_ref(), job.sequence, version)?.map_or(0, |round| round.model_artifact)
        };
        drop(rows);
        if let Some(file) = self.offered(&job, version).filter(|_| artifact_id == 0 && query.lease_epoch != 0) {
            return Ok((version, Box::new(file)));
        }
        let named_by_step = query.lease_epoch != 0 && !raftgrid_base::mutant::on("behind_says_never");
        if artifact_id == 0 && version > newest && named_by_step {
            // The trainer got this version from another replica, in a step. This replica will have
            // it soon.
            return Err(behind());
        }
        if artifact_id == 0 {
            let id = &job.get_job().job_id;
            return Err(CallError::NotFound(format!("job {id} has no model {version}; the newest is {newest}")));
        }
        let row = self.artifacts.committed(artifact_id)?;
        Ok((version, Box::new(RepairingReader::new(self.artifacts.clone(), row)?)))
    }
}

/// Returns the job of the query: by its id, by the caller's task, or the only running train job.
/// Jobs of groups that the caller doesn't see are left out.
pub(crate) fn job_of(rows: &dyn Rows, query: &ModelQuery) -> Result<JobRow, CallError> {
    let is_visible = |row: &JobRow| views::is_in_group(&row.get_job().principal, query.group.as_deref());
    let mut job_id = query.job_id.clone();
    if job_id.is_empty() && !query.task_id.is_empty() {
        job_id = views::task_row(rows, &query.task_id)?.map_or_else(String::new, |row| row.get_task().job_id.clone());
    }
    if !job_id.is_empty() {
        let found = views::job_row(rows, &job_id)?.filter(is_visible);
        return found.ok_or_else(|| CallError::NotFound(format!("job {job_id} does not exist")));
    }
    let mut running = Vec::new();
    let is_running =
        |row: &JobRow| row.get_job().get_spec().field_type == "train" && row.get_job().phase == JobPhase::JOB_RUNNING;
    views::job_rows(rows, |row| {
        if is_running(&row) && is_visible(&row) {
            running.push(row);
        }
        true
    })?;
    match <[JobRow; 1]>::try_from(running) {
        Ok([job]) => Ok(job),
        Err(running) => Err(CallError::Precondition(format!("{} train jobs are running; set job_id", running.len()))),
    }
}
