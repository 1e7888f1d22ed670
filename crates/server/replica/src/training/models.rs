//! Finds and opens the models of jobs. Keeps the tensor names and shapes of the newest jobs in
//! memory, because each gradient is checked against them.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use protobuf::Message;
use raftgrid_aggregation::{Layout, model_layout};
use raftgrid_proto::v1::{JobPhase, JobRow, ModelPart, RoundRow, TaskRow, UpdateSlices};
use raftgrid_state_machine::{Rows, views};

use crate::artifacts::repairing_reader::RepairingReader;
use crate::artifacts::sources::{ArtifactSource, SpooledFile, read_tensors};
use crate::artifacts::store::Artifacts;
use crate::limits::{LAYOUTS_KEPT_MAX, SLICED_SUMS_MAX};
use crate::ports::{CallError, ModelDigests, ModelQuery, OpenedModel};

pub(crate) struct Models {
    artifacts: Arc<Artifacts>,
    /// By job sequence. All models of a job have the same layout.
    layouts: Mutex<BTreeMap<u64, Arc<Layout>>>,
    /// By job sequence: where the slices of the newest update are that workers have summed.
    slices: Mutex<BTreeMap<u64, UpdateSlices>>,
}

impl Models {
    pub(crate) fn new(artifacts: Arc<Artifacts>) -> Self {
        Self { artifacts, layouts: Mutex::default(), slices: Mutex::default() }
    }

    pub(crate) fn keep_slices(&self, job: &JobRow, slices: UpdateSlices) {
        let mut by_job = self.slices.lock();
        by_job.insert(job.sequence, slices);
        while by_job.len() > SLICED_SUMS_MAX {
            by_job.pop_first();
        }
    }

    /// Only a trainer of the job gets the file, because it has the tokens of the aggregators.
    fn open_slices(
        &self,
        rows: &dyn Rows,
        job: &JobRow,
        query: &ModelQuery,
        version: u64,
    ) -> Result<OpenedModel, CallError> {
        let is_trainer = |task: TaskRow| {
            task.job_sequence == job.sequence && task.open_epoch == query.lease_epoch
        };
        let is_member = query.may_train
            && query.lease_epoch != 0
            && views::task_row(rows, &query.task_id)?.is_some_and(is_trainer);
        let round =
            views::round_of(rows, job.sequence, version.saturating_sub(1))?.unwrap_or_default();
        let kept = self.slices.lock().get(&job.sequence).cloned();
        let Some(slices) = kept.filter(|it| is_member && it.inputs_hash == round.inputs_hash)
        else {
            let why = format!("this replica knows no slices of update {version}");
            return Err(CallError::NotFound(why));
        };
        let bytes =
            slices.write_to_bytes().map_err(|error| CallError::Internal(error.to_string()))?;
        let mut file = self.artifacts.files.create_in_memory(bytes.len() as u64);
        file.write(&bytes)?;
        file.finish(None, None)?;
        Ok(OpenedModel {
            version,
            download: Box::new(SpooledFile(Arc::new(file.reader()?))),
            update: Some((job.get_job().get_optimizer().clone(), result_of(round))),
        })
    }

    /// Returns the names, types and shapes of a job's tensors. Fails with `Invalid` if the artifact
    /// isn't a model. Blocks.
    pub(crate) fn layout(&self, job: &JobRow, artifact_id: u64) -> Result<Arc<Layout>, CallError> {
        if let Some(found) = self.layouts.lock().get(&job.sequence) {
            return Ok(found.clone());
        }
        let model = ArtifactSource::open(&self.artifacts, artifact_id)?;
        let layout = Arc::new(
            read_tensors(|| model_layout(&model))?.map_err(|why| CallError::Invalid(why.0))?,
        );
        let mut layouts = self.layouts.lock();
        layouts.insert(job.sequence, layout.clone());
        while layouts.len() > LAYOUTS_KEPT_MAX {
            layouts.pop_first();
        }
        Ok(layout)
    }

    /// Opens a model, its update or its optimizer state for streaming. Blocks.
    pub(crate) fn open(&self, query: &ModelQuery) -> Result<OpenedModel, CallError> {
        let (rows, position) = self.artifacts.views.view();
        let behind = || {
            CallError::Unavailable(
                "this replica has not applied the model yet; try again".to_owned(),
            )
        };
        if query.lease_epoch > position {
            return Err(behind());
        }
        let job = job_of(rows.as_ref(), query)?;
        if !job.get_job().has_model {
            return Err(CallError::Unavailable(format!(
                "job {} has no model yet",
                job.get_job().job_id
            )));
        }
        let newest = job.get_job().model_version;
        let version = query.version.unwrap_or(newest);
        let optimizer = || job.get_job().get_optimizer().clone();
        let has_lease = query.lease_epoch != 0;
        if version > newest && has_lease && !raftgrid_base::mutant::on("behind_says_never") {
            // The trainer got this version from another replica, in a step. This replica will have
            // it soon.
            return Err(behind());
        }
        let round = |number: u64| {
            views::round_of(rows.as_ref(), job.sequence, number).map(Option::unwrap_or_default)
        };
        let (what, parts, update) = match query.part {
            ModelPart::PART_MODEL if version == newest => {
                ("model", vec![job.get_job().model_artifact.parse().unwrap_or(0)], None)
            }
            ModelPart::PART_MODEL => ("model", vec![round(version)?.model_artifact], None),
            ModelPart::PART_OPTIMIZER_STATE => {
                ("optimizer state", vec![round(version)?.optimizer_state_artifact], None)
            }
            ModelPart::PART_UPDATE_SLICES => {
                return self.open_slices(rows.as_ref(), &job, query, version);
            }
            ModelPart::PART_UPDATE => {
                let before = version.checked_sub(1).map(round).transpose()?.unwrap_or_default();
                ("update", before.update_parts.clone(), Some((optimizer(), result_of(before))))
            }
        };
        drop(rows);
        let Some(first) = parts.first().filter(|artifact_id| **artifact_id != 0) else {
            let id = &job.get_job().job_id;
            return Err(CallError::NotFound(format!(
                "job {id} has no {what} {version}; the newest is {newest}"
            )));
        };
        self.artifacts.wait_for_preparation(&self.artifacts.committed(*first)?)?;
        Ok(OpenedModel {
            version,
            download: Box::new(RepairingReader::joined(&self.artifacts, &parts)?),
            update,
        })
    }
}

fn result_of(round: RoundRow) -> ModelDigests {
    ModelDigests { sha256: round.model_digest, blake3: round.model_blake3 }
}

/// Returns the job of the query: by its id, by the caller's task, or the only running train job.
/// Jobs of groups that the caller doesn't see are left out.
pub(crate) fn job_of(rows: &dyn Rows, query: &ModelQuery) -> Result<JobRow, CallError> {
    let is_visible =
        |row: &JobRow| views::is_in_group(&row.get_job().principal, query.group.as_deref());
    let mut job_id = query.job_id.clone();
    if job_id.is_empty() && !query.task_id.is_empty() {
        job_id = views::task_row(rows, &query.task_id)?
            .map_or_else(String::new, |row| row.get_task().job_id.clone());
    }
    if !job_id.is_empty() {
        let found = views::job_row(rows, &job_id)?.filter(is_visible);
        return found.ok_or_else(|| CallError::NotFound(format!("job {job_id} does not exist")));
    }
    let mut running = Vec::new();
    let is_running = |row: &JobRow| {
        row.get_job().get_spec().field_type == "train"
            && row.get_job().phase == JobPhase::JOB_RUNNING
    };
    views::job_rows(rows, |row| {
        if is_running(&row) && is_visible(&row) {
            running.push(row);
        }
        true
    })?;
    match <[JobRow; 1]>::try_from(running) {
        Ok([job]) => Ok(job),
        Err(running) => Err(CallError::Precondition(format!(
            "{} train jobs are running; set job_id",
            running.len()
        ))),
    }
}
