//! Finds and opens the models of jobs. Keeps the tensor names and shapes of the newest jobs in
//! memory, because each gradient is checked against them.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use protobuf::Message;
use raftgrid_aggregation::slices::ApplyPlan;
use raftgrid_aggregation::{Inputs, ServerOptimizer, model_layout};
use raftgrid_proto::v1::{
    JobPhase, JobRow, ModelChunk, ModelPart, RoundRow, TaskRow, UpdateSlices,
};
use raftgrid_state_machine::{Rows, newest_model_id, views};

use crate::artifacts::repairing_reader::RepairingReader;
use crate::artifacts::sources::{ArtifactSource, SpooledFile, read_tensors, train_error};
use crate::artifacts::store::Artifacts;
use crate::limits::{LAYOUTS_KEPT_MAX, SLICED_SUMS_MAX};
use crate::ports::{CallError, Download, ModelQuery, OpenedModel};
use crate::training::confirmation;

/// The rows of one version of a job's model.
struct Version {
    number: u64,
    /// The round that begins with it. After the job's last round, it has only the model's fields.
    round: RoundRow,
    /// The round that has made it. It is empty for model 0, or if it is no longer kept.
    before: RoundRow,
}

impl Version {
    fn read(rows: &dyn Rows, job_row: &JobRow, number: u64) -> Result<Self, CallError> {
        let job = job_row.get_job();
        let round = match views::round_of(rows, job_row.sequence, number)? {
            None if number == job.model_version => RoundRow {
                model_artifact: job.model_artifact.parse().unwrap_or(0),
                model_id: newest_model_id(job).to_vec(),
                ..RoundRow::default()
            },
            round => round.unwrap_or_default(),
        };
        let before = match number.checked_sub(1) {
            Some(before) => views::round_of(rows, job_row.sequence, before)?.unwrap_or_default(),
            None => RoundRow::default(),
        };
        Ok(Self { number, round, before })
    }

    /// Returns the first chunk of a part, without what describes its file.
    fn head(&self, job: &JobRow, part: ModelPart) -> ModelChunk {
        let mut head = ModelChunk {
            version: self.number,
            model_id: self.round.model_id.clone(),
            model_blake3: self.round.model_blake3.clone(),
            ..ModelChunk::default()
        };
        if matches!(part, ModelPart::PART_UPDATE | ModelPart::PART_UPDATE_SLICES) {
            head.set_optimizer(job.get_job().get_optimizer().clone());
            head.base_model_id = self.before.model_id.clone();
            head.update_digest = self.before.update_digest.clone();
        }
        head
    }
}

pub(crate) struct Models {
    artifacts: Arc<Artifacts>,
    /// By job sequence. All models of a job have the same layout.
    plans: Mutex<BTreeMap<u64, Arc<ApplyPlan>>>,
    /// By job sequence: where the slices of the newest update are that workers have summed.
    slices: Mutex<BTreeMap<u64, UpdateSlices>>,
}

impl Models {
    pub(crate) fn new(artifacts: Arc<Artifacts>) -> Self {
        Self { artifacts, plans: Mutex::default(), slices: Mutex::default() }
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
        job: &JobRow,
        query: &ModelQuery,
        version: &Version,
    ) -> Result<SpooledFile, CallError> {
        let (rows, _) = self.artifacts.views.view();
        let is_trainer = |task: TaskRow| {
            task.job_sequence == job.sequence && task.open_epoch == query.lease_epoch
        };
        let is_member = query.may_train
            && query.lease_epoch != 0
            && views::task_row(rows.as_ref(), &query.task_id)?.is_some_and(is_trainer);
        let kept = self.slices.lock().get(&job.sequence).cloned();
        let is_wanted = |slices: &UpdateSlices| slices.inputs_hash == version.before.inputs_hash;
        let Some(slices) = kept.filter(|slices| is_member && is_wanted(slices)) else {
            let why = format!("this replica knows no slices of update {}", version.number);
            return Err(CallError::NotFound(why));
        };
        let bytes =
            slices.write_to_bytes().map_err(|error| CallError::Internal(error.to_string()))?;
        let mut file = self.artifacts.files.create_in_memory(bytes.len() as u64);
        file.write(&bytes)?;
        file.finish(None, None)?;
        Ok(SpooledFile(Arc::new(file.reader()?)))
    }

    /// Returns the layout and the sizes that all models of a job share. Fails with `Invalid` if the
    /// artifact isn't a model. Blocks.
    pub(crate) fn plan(&self, job: &JobRow, artifact_id: u64) -> Result<Arc<ApplyPlan>, CallError> {
        if let Some(found) = self.plans.lock().get(&job.sequence) {
            return Ok(found.clone());
        }
        // The checkpoint has the same header, and needs no computation. It may have been replaced.
        let checkpoint = self.artifacts.chain_of(artifact_id)?.checkpoint;
        let model = match ArtifactSource::open(&self.artifacts, checkpoint) {
            Err(CallError::NotFound(_)) => ArtifactSource::open(&self.artifacts, artifact_id)?,
            opened => opened?,
        };
        read_tensors(|| model_layout(&model))?.map_err(|why| CallError::Invalid(why.0))?;
        let optimizer = ServerOptimizer::from_proto(job.get_job().get_optimizer())
            .map_err(|error| CallError::Invalid(error.to_string()))?;
        let plan = ApplyPlan::new(Inputs { model: &model, state: None }, &optimizer);
        let plan = Arc::new(plan.map_err(train_error)?);
        let mut plans = self.plans.lock();
        plans.insert(job.sequence, plan.clone());
        while plans.len() > LAYOUTS_KEPT_MAX {
            plans.pop_first();
        }
        Ok(plan)
    }

    /// Opens a model, its update or its optimizer state for streaming. Blocks.
    pub(crate) fn open(&self, query: &ModelQuery) -> Result<OpenedModel, CallError> {
        let (job, mut version) = self.find(query)?;
        let is_model = query.part == ModelPart::PART_MODEL;
        // No gradient follows the last model, so a worker can only compare it with a replica's.
        let is_last =
            !job.get_job().phase.has_work_left() && version.number == job.get_job().model_version;
        let model_artifact = version.round.model_artifact;
        if query.lease_epoch != 0 && model_artifact != 0 && (is_model || is_last) {
            self.artifacts.wait_for_preparation(&self.artifacts.committed(model_artifact)?)?;
            version.round.model_blake3 =
                confirmation::blake3_of(&self.artifacts, &job, model_artifact)?;
        }
        let download: Box<dyn Download> = match query.part {
            ModelPart::PART_MODEL => self.open_parts(&job, &version, "model", &[model_artifact])?,
            ModelPart::PART_OPTIMIZER_STATE => {
                let state = [version.round.optimizer_state_artifact];
                self.open_parts(&job, &version, "optimizer state", &state)?
            }
            ModelPart::PART_UPDATE => {
                self.open_parts(&job, &version, "update", &version.before.update_parts)?
            }
            ModelPart::PART_UPDATE_SLICES => Box::new(self.open_slices(&job, query, &version)?),
        };
        Ok(OpenedModel { head: version.head(&job, query.part), download })
    }

    fn find(&self, query: &ModelQuery) -> Result<(JobRow, Version), CallError> {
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
        let number = query.version.unwrap_or(newest);
        let has_lease = query.lease_epoch != 0;
        if number > newest && has_lease && !raftgrid_base::mutant::on("behind_says_never") {
            // The trainer got this version from another replica, in a step. This replica will have
            // it soon.
            return Err(behind());
        }
        let version = Version::read(rows.as_ref(), &job, number)?;
        Ok((job, version))
    }

    /// `what` names the file for people.
    fn open_parts(
        &self,
        job: &JobRow,
        version: &Version,
        what: &str,
        parts: &[u64],
    ) -> Result<Box<dyn Download>, CallError> {
        let Some(first) = parts.first().filter(|artifact_id| **artifact_id != 0) else {
            let job = job.get_job();
            return Err(CallError::NotFound(format!(
                "job {} has no {what} {}; the newest is {}",
                job.job_id, version.number, job.model_version
            )));
        };
        self.artifacts.wait_for_preparation(&self.artifacts.committed(*first)?)?;
        Ok(Box::new(RepairingReader::joined(&self.artifacts, parts)?))
    }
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
