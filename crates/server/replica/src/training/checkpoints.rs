//! Makes checkpoints in the background: gives a derived model and its optimizer state files, so
//! that the updates before them can be deleted.
//!
//! The leader decides when, and lets a follower do the work. The follower stores the model before
//! the newest, so it compares its bytes with those of the workers. The leader itself stores only a
//! job's last model, because the job waits for that.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use parking_lot::Mutex;
use raftgrid_fragments::coding::Coding;
use raftgrid_fragments::placement;
use raftgrid_os::pool::Pool;
use raftgrid_proto::v1::{ArtifactRow, Command_oneof_kind, FailJob, JobPhase, JobRow};
use raftgrid_state_machine::limits::PLACEMENT_MAX;
use raftgrid_state_machine::views;
use slog::warn;

use crate::artifacts::decode_locks::DecodeLocks;
use crate::artifacts::rereplicate::Rereplication;
use crate::artifacts::store::Artifacts;
use crate::limits::{CHECKPOINT_AFTER_SIZES, CHECKPOINT_AFTER_UPDATES, LAST_MODEL_ATTEMPTS_MAX};
use crate::log::quota;
use crate::ports::{CallError, Caller};
use crate::training::confirmation;

#[derive(Clone)]
pub(crate) struct Checkpoints {
    artifacts: Arc<Artifacts>,
    pool: Pool,
    /// The jobs that have a checkpoint in the pool. Each has at most one.
    busy_jobs: Arc<Mutex<BTreeSet<String>>>,
    /// By job: the failed attempts in a row to store its last model.
    failures: Arc<Mutex<BTreeMap<String, u32>>>,
    /// By model. A sum may need the checkpoint that the pool is making.
    locks: Arc<DecodeLocks>,
}

impl Checkpoints {
    pub(crate) fn new(artifacts: Arc<Artifacts>, pool: Pool) -> Self {
        Self {
            artifacts,
            pool,
            busy_jobs: Arc::default(),
            failures: Arc::default(),
            locks: Arc::default(),
        }
    }

    /// Call it on the leader, with the newest model of a job.
    pub(crate) fn start_if_due(&self, job_id: String, model_artifact: u64) {
        self.in_background(job_id, model_artifact, Self::store_if_due);
    }

    /// Stores a model on this replica.
    pub(crate) fn start(&self, job_id: String, model_artifact: u64) {
        self.in_background(job_id, model_artifact, |this, _, model| this.store(model));
    }

    fn in_background(
        &self,
        job_id: String,
        model_artifact: u64,
        work: fn(&Self, &str, u64) -> Result<(), CallError>,
    ) {
        let Ok(slot) = self.pool.slot() else { return };
        if !self.busy_jobs.lock().insert(job_id.clone()) {
            return;
        }
        let this = self.clone();
        slot.run(Box::new(move || {
            let result = work(&this, &job_id, model_artifact);
            this.busy_jobs.lock().remove(&job_id);
            match result {
                // The round wasn't committed with this model, or the job is far ahead.
                Ok(()) | Err(CallError::NotFound(_)) => {}
                Err(error) => warn!(this.artifacts.logger, "failed to make a checkpoint";
                    "job" => &job_id, "artifact" => model_artifact, "cause" => %error),
            }
        }));
    }

    /// Blocks.
    fn store_if_due(&self, job_id: &str, newest: u64) -> Result<(), CallError> {
        let job = self.job(job_id)?;
        let is_last = job.get_job().model_artifact == newest.to_string()
            && job.get_job().phase == JobPhase::JOB_STORING;
        if is_last {
            let stored = self.store(newest);
            self.count_last_attempt(job_id, &stored)?;
            return stored.and_then(|()| self.complete(job_id, newest));
        }
        let Some(lineage) = self.artifacts.committed(newest)?.lineage.take() else { return Ok(()) };
        if !self.is_due(&self.artifacts.committed(lineage.model)?)? {
            return Ok(());
        }
        let Some(follower) = self.follower_for(&job)? else {
            return self.store(lineage.model);
        };
        // A call that has failed may have arrived. So only the next model goes to another replica.
        let started = self.artifacts.peers.start_checkpoint(follower, job_id, lineage.model);
        started.inspect_err(|_| {
            self.artifacts.unresponsive.note(follower, self.artifacts.clock.monotonic_ms());
        })
    }

    /// Fails the job if its last model can't be made. `gridctl job resume` tries it again.
    fn count_last_attempt(
        &self,
        job_id: &str,
        result: &Result<(), CallError>,
    ) -> Result<(), CallError> {
        let mut failures = self.failures.lock();
        let earlier = failures.remove(job_id).unwrap_or(0);
        let Err(error) = result else { return Ok(()) };
        // A replica that is away may have the only intact fragment.
        let is_any_silent =
            !self.artifacts.unresponsive.list(self.artifacts.clock.monotonic_ms()).is_empty();
        let is_lasting = match error {
            CallError::Internal(_) | CallError::Full(_) | CallError::Unavailable(_) => {
                !is_any_silent
            }
            _ => false,
        };
        let count = earlier + u32::from(is_lasting);
        if count < LAST_MODEL_ATTEMPTS_MAX {
            failures.insert(job_id.to_owned(), count);
            return Ok(());
        }
        drop(failures);
        let command = FailJob {
            job_id: job_id.to_owned(),
            phase: JobPhase::JOB_FAILED,
            reason: format!("its last model can't be stored: {error}"),
            ..FailJob::default()
        };
        let command = Caller::default().command("", Command_oneof_kind::fail_job(command));
        self.artifacts.proposals.propose_one(command).map(drop)
    }

    fn job(&self, job_id: &str) -> Result<JobRow, CallError> {
        let job = views::job_row(self.artifacts.views.view().0.as_ref(), job_id)?;
        job.ok_or_else(|| CallError::NotFound(format!("job {job_id} does not exist")))
    }

    /// Tells a job that its last model has files, unless it knows.
    fn complete(&self, job_id: &str, model_artifact: u64) -> Result<(), CallError> {
        let job = self.job(job_id)?;
        if job.awaits_model || job.get_job().model_digest.is_empty() {
            confirmation::confirm(&self.artifacts, job_id, model_artifact)?;
        }
        Ok(())
    }

    fn is_due(&self, model: &ArtifactRow) -> Result<bool, CallError> {
        let Some(lineage) = model.lineage.as_ref() else { return Ok(false) };
        let state = self.artifacts.committed(lineage.next_state)?;
        let chain = self.artifacts.chain_of(model.artifact_id)?;
        Ok(chain.updates >= CHECKPOINT_AFTER_UPDATES
            || chain.bytes >= CHECKPOINT_AFTER_SIZES * (model.total_bytes + state.total_bytes))
    }

    /// A job stays with one follower, which has its last checkpoint in the cache.
    fn follower_for(&self, job: &JobRow) -> Result<Option<u64>, CallError> {
        let silent = self.artifacts.unresponsive.list(self.artifacts.clock.monotonic_ms());
        let mut followers = self.artifacts.staying_voters()?;
        followers.retain(|node| *node != self.artifacts.node && !silent.contains(node));
        Ok((job.sequence as usize).checked_rem(followers.len()).map(|turn| followers[turn]))
    }

    /// Gives a model and its state files, unless they have some. Blocks.
    pub(super) fn store(&self, model_artifact: u64) -> Result<(), CallError> {
        let artifacts = &self.artifacts;
        let _held = self.locks.lock(&*artifacts.clock, model_artifact);
        let model = artifacts.committed(model_artifact)?;
        let Some(lineage) = model.lineage.as_ref() else { return Ok(()) };
        let state = artifacts.committed(lineage.next_state)?;
        let staying = artifacts.staying_voters()?;
        check_space(artifacts, &staying, model.total_bytes + state.total_bytes)?;
        // Both are opened now, because later rounds remove them from the cache. The state comes
        // first, because only the model says whether there is a checkpoint.
        let mut files = Vec::new();
        for row in [state, model].into_iter().filter(ArtifactRow::has_lineage) {
            files.push((artifacts.open(&row)?, row));
        }
        let rereplication =
            Rereplication { artifacts: artifacts.clone(), logger: artifacts.logger.clone() };
        for (whole, row) in files {
            let is_recorded = rereplication.recode(&row, whole, &staying)?;
            if !is_recorded && artifacts.committed(row.artifact_id)?.has_lineage() {
                return Err(CallError::Precondition(
                    "its receipts were refused; the members may have changed".to_owned(),
                ));
            }
            let keepers = artifacts.keepers()?;
            if keepers.len() == 2 {
                // If the second copy fails, the scrubber tries again, and logs the cause.
                let _copied = rereplication.restore(row.artifact_id, &keepers);
            }
        }
        Ok(())
    }
}

/// `RecodeArtifact` doesn't check the quotas of replicas.
fn check_space(artifacts: &Artifacts, nodes: &[u64], total_bytes: u64) -> Result<(), CallError> {
    artifacts.proposals.disk_space.check()?;
    let coding = Coding::choose(
        nodes.len().min(PLACEMENT_MAX),
        placement::failures_survived(nodes.len()),
        total_bytes,
    );
    let needed =
        if artifacts.settings.coded { total_bytes / coding.k() as u64 } else { total_bytes };
    match quota::bytes_left(artifacts.views.view().0.as_ref(), nodes)?
        .into_iter()
        .find(|(_, left)| *left < needed)
    {
        Some((node, _)) => Err(CallError::Full(format!(
            "replica {node} has no space for {needed} bytes; raise artifacts.bytes_max"
        ))),
        None => Ok(()),
    }
}
