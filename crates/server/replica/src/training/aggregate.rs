//! Sums a sealed round and makes the next model.
//!
//! `sliced_sum` provides the update slice by slice, so memory does not grow with the model. The
//! aggregator writes the update, the next model and the next state to files. It makes the update
//! durable, from which the other two can be derived, and returns the command that commits them. The
//! result has the same bytes on every replica, so a new leader can repeat the sum.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use parking_lot::Mutex;
use raftgrid_aggregation::slices::{
    Check, RoundBackoff, SliceClient, Slicing, UpdateFile, apply_slices,
};
use raftgrid_aggregation::{Outputs, RoundRule, Source, SourceError, TrainError};
use raftgrid_base::panics::contain;
use raftgrid_controllers::AggregateError;
use raftgrid_crashpoint::{Point, reach};
use raftgrid_os::digest::Hasher;
use raftgrid_os::pool::Pool;
use raftgrid_proto::v1::{
    CommitModel, ContributionRow, JobRow, Lineage, RoundPhase, RoundRow, UpdateSlices,
};
use raftgrid_state_machine::{
    RoundInputs, RoundPolicy, Rows, UPDATE_KIND, round_inputs_hash, views,
};
use slog::{Logger, warn};

use crate::artifacts::sources::{ArtifactSource, FinishedFile, HashedSink, OutputFile, call_error};
use crate::artifacts::store::{Artifacts, Description};
use crate::limits::{CHAINED_UPDATES_MAX, SLICED_SUMS_MAX};
use crate::ports::{CallError, Recomputed};
use crate::training::models::Models;
use crate::training::sliced_sum::{SealedRound, SlicedSum};
use crate::training::update_parts::UpdateParts;

/// Called once with the result of a sum.
pub(crate) type SumCallback = Box<dyn FnOnce(Result<Box<CommitModel>, AggregateError>) + Send>;

pub(crate) struct SumPools {
    /// Sums gradients that the replicas have stored.
    pub stored: Pool,
    /// Stores the parts of updates.
    pub updates: Pool,
    /// Has a thread for each job that waits for its workers, so that none waits for another.
    pub sliced: Pool,
}

pub(crate) struct RoundAggregator {
    artifacts: Arc<Artifacts>,
    models: Arc<Models>,
    workers: Arc<dyn SliceClient>,
    /// Rounds that are being summed or wait for a thread, as (job, round).
    running: Mutex<BTreeSet<(String, u64)>>,
    /// By job sequence: when its workers may be the aggregators again, after they have failed.
    backoffs: Mutex<BTreeMap<u64, RoundBackoff>>,
    pub pools: SumPools,
    logger: Logger,
}

/// Results of a round. Their files are not committed yet.
struct RoundOutput {
    model: FinishedFile,
    model_blake3: [u8; 32],
    state: FinishedFile,
    update: UpdateParts,
    /// Of the inputs that were summed. The state machine compares it with the ledger.
    inputs_hash: [u8; 32],
    /// Where workers find the slices of the update, if they have summed all.
    slices: Option<UpdateSlices>,
    sum_ms: u64,
}

impl RoundAggregator {
    pub(crate) fn new(
        artifacts: Arc<Artifacts>,
        models: Arc<Models>,
        workers: Arc<dyn SliceClient>,
        pools: SumPools,
        logger: Logger,
    ) -> Self {
        Self {
            artifacts,
            models,
            workers,
            running: Mutex::default(),
            backoffs: Mutex::default(),
            pools,
            logger,
        }
    }

    /// Starts summing a round on the pool and calls `done` with the command that commits it, or
    /// with the cause of the failure. Returns false, and never calls `done`, if too many rounds are
    /// waiting. A sum that is running already is not started again.
    pub(crate) fn start(self: &Arc<Self>, job_id: String, round: u64, done: SumCallback) -> bool {
        let Ok(slot) = self.pool_of(&job_id, round).slot() else { return false };
        if !self.running.lock().insert((job_id.clone(), round)) {
            return true;
        }
        let this = self.clone();
        slot.run(Box::new(move || {
            let result =
                panic_as_error(|| this.sum(&job_id, round)).map(Box::new).map_err(aggregate_error);
            this.running.lock().remove(&(job_id.clone(), round));
            if let Err(cause) = &result {
                warn!(
                    this.logger,
                    "failed to sum a round";
                    "job" => &job_id,
                    "round" => round,
                    "cause" => %cause
                );
            }
            done(result);
        }));
        true
    }

    fn pool_of(&self, job_id: &str, round: u64) -> &Pool {
        // If the rows can't be read, the sum reports that.
        let ledger = views::contributions(self.artifacts.views.view().0.as_ref(), job_id, round);
        let has_holders = ledger.iter().flatten().any(ContributionRow::has_holder);
        if has_holders { &self.pools.sliced } else { &self.pools.stored }
    }

    fn sum(&self, job_id: &str, round: u64) -> Result<CommitModel, CallError> {
        let (job, sealed, ledger) =
            round_rows(self.artifacts.views.view().0.as_ref(), job_id, round)?;
        if sealed.phase != RoundPhase::ROUND_SEALED {
            return Err(CallError::Unavailable(format!("round {round} is no longer sealed")));
        }
        UpdateParts::delete_leftovers(&self.artifacts, &job, &sealed)?;
        self.drop_decoded_inputs_before(&job, round);
        reach(Point::RoundBeforeSum);
        let mut output = self.compute(&job, &sealed, &ledger)?;
        reach(Point::RoundSummed);
        if let Some(slices) = output.slices.take() {
            self.models.keep_slices(&job, slices);
        }
        self.commit(&job, &sealed, &ledger, output)
    }

    /// Removes the decoded inputs of the round before `next` from the cache, so that new files can
    /// reuse their space. A later reader decodes them again.
    fn drop_decoded_inputs_before(&self, job: &JobRow, next: u64) {
        // Round 0 has no previous round, and old rounds are no longer kept.
        let Some(previous) = next.checked_sub(1) else { return };
        let (rows, _) = self.artifacts.views.view();
        let Ok((_, round, ledger)) = round_rows(rows.as_ref(), &job.get_job().job_id, previous)
        else {
            return;
        };
        let cache = self.artifacts.files.cache();
        ledger.iter().for_each(|row| cache.forget(row.artifact_id));
        cache.forget(round.optimizer_state_artifact);
        cache.forget(round.model_artifact);
        round.update_parts.iter().for_each(|part| cache.forget(*part));
    }

    /// Sums a committed round again and returns the digests, together with those in the ledger. The
    /// results are not stored. If workers have held gradients, it only applies the update again.
    /// Fails if the round is not committed or its gradients are no longer kept.
    pub(crate) fn recompute(&self, job_id: &str, round: u64) -> Result<Recomputed, CallError> {
        let (rows, _) = self.artifacts.views.view();
        let (job, row, ledger) = round_rows(rows.as_ref(), job_id, round)?;
        if row.phase != RoundPhase::ROUND_COMMITTED {
            return Err(CallError::Precondition(format!(
                "round {round} of job {job_id} is not committed"
            )));
        }
        if round < job.retained_from_round {
            let from = job.retained_from_round;
            return Err(CallError::Precondition(format!(
                "job {job_id} keeps only the gradients from round {from} on"
            )));
        }
        let next = views::round_of(rows.as_ref(), job.sequence, round + 1)?;
        drop(rows);
        // The input of the next round is the result of this one. After the last round, the job's
        // row has it.
        let ledger_optimizer_state_digest = next.map_or_else(
            || job.optimizer_state_digest.clone(),
            |next| next.input_optimizer_state_digest,
        );
        let (model, state, contributions) = if ledger.iter().all(|row| row.artifact_id != 0) {
            let output = self.compute(&job, &row, &ledger)?;
            (output.model, output.state, ledger.len())
        } else {
            let model = row.model_artifact;
            let state = row.optimizer_state_artifact;
            let update_parts = row.update_parts;
            let optimizer = job.get_job().optimizer.clone();
            let results = self.artifacts.derive(&Lineage {
                model,
                state,
                update_parts,
                optimizer,
                round,
                ..Lineage::default()
            })?;
            (results.model, results.state, 0)
        };
        Ok(Recomputed {
            node_id: self.artifacts.node,
            contributions: u32::try_from(contributions).unwrap_or(u32::MAX),
            model_digest: model.digest,
            optimizer_state_digest: state.digest,
            ledger_model_digest: row.model_digest,
            ledger_optimizer_state_digest,
        })
    }

    /// Sums the gradients, and applies the optimizer. Blocks.
    fn compute(
        &self,
        job: &JobRow,
        sealed: &RoundRow,
        ledger: &[ContributionRow],
    ) -> Result<RoundOutput, CallError> {
        let started_ms = self.artifacts.clock.monotonic_ms();
        let round = SealedRound {
            job,
            row: sealed,
            ledger: &summands(ledger)?,
            rule: round_rule(job, sealed.round).map_err(failed)?,
            inputs_hash: round_inputs_hash(&RoundInputs::from_rows(job, sealed, ledger)),
        };
        let model = ArtifactSource::open(&self.artifacts, sealed.model_artifact)?;
        let state = match sealed.optimizer_state_artifact {
            0 => None,
            artifact_id => Some(ArtifactSource::open(&self.artifacts, artifact_id)?),
        };
        let mut update = self.empty_update(round, model.total_bytes())?;
        let mut next_model = self.output_file();
        let mut next_state = self.output_file();
        let mut hashed = HashedSink { sink: &mut next_model, hasher: Hasher::blake3() };
        let outputs = Outputs { model: &mut hashed, state: &mut next_state };
        let before = (&model as &dyn Source, state.as_ref().map(|state| state as &dyn Source));
        let slices = self.sum_in_slices(round, before, outputs, &mut update)?;
        Ok(RoundOutput {
            model_blake3: hashed.hasher.digest(),
            model: next_model.finish()?,
            state: next_state.finish()?,
            update,
            inputs_hash: round.inputs_hash,
            slices,
            sum_ms: self.artifacts.clock.monotonic_ms() - started_ms,
        })
    }

    /// Returns an update that stores its parts during the sum, if slices arrive over the network.
    fn empty_update(
        &self,
        round: SealedRound<'_>,
        model_bytes: u64,
    ) -> Result<UpdateParts, CallError> {
        let mut description = describe(round.job, UPDATE_KIND);
        // The parts would expire while a whole model is stored.
        let is_stored_early = round.ledger.iter().any(ContributionRow::has_holder)
            && self.may_derive(round.job, round.row)?;
        if is_stored_early {
            // At worst, the leader fetches all gradients before the last part is stored.
            description.waits_for_bytes = (round.ledger.len() as u64 + 1) * model_bytes;
        }
        let pool = is_stored_early.then(|| self.pools.updates.clone());
        Ok(UpdateParts::new(self.artifacts.clone(), description, pool))
    }

    /// Returns where workers find the slices of the update, if they have summed all.
    fn sum_in_slices(
        &self,
        round: SealedRound<'_>,
        before: (&dyn Source, Option<&dyn Source>),
        outputs: Outputs<'_>,
        update: &mut UpdateParts,
    ) -> Result<Option<UpdateSlices>, CallError> {
        let layout = self.models.layout(round.job, round.row.model_artifact)?;
        let slicing = Arc::new(Slicing::new(layout.as_ref().clone()));
        let mut sum =
            SlicedSum::begin(&self.artifacts, self.workers.as_ref(), round, slicing.clone())?;
        let backoff = self.backoffs.lock().get(&round.job.sequence).copied().unwrap_or_default();
        let chosen = if backoff.allows(round.row.round) { sum.choose_aggregators() } else { 0 };
        let manifests = sum.manifests();
        let update_file = Some(UpdateFile { manifests: &manifests, sink: update });
        let next = &mut |index, check: Check<'_>| sum.next(index, check).map_err(SourceError::new);
        apply_slices(before, &round.rule, &slicing, next, outputs, update_file).map_err(failed)?;
        // No holder was lost, so an aggregator that has failed probably can't reach another one.
        let have_all_summed = sum.aggregator_count() == chosen;
        if chosen > 0 {
            self.record_aggregators(round, have_all_summed);
        }
        Ok(sum.places(update.total_bytes()).filter(|_| have_all_summed))
    }

    fn record_aggregators(&self, round: SealedRound<'_>, is_success: bool) {
        let mut backoffs = self.backoffs.lock();
        backoffs.entry(round.job.sequence).or_default().record(round.row.round, is_success);
        if backoffs.len() > SLICED_SUMS_MAX {
            backoffs.pop_first();
        }
    }

    fn output_file(&self) -> OutputFile {
        OutputFile::new(self.artifacts.files.clone())
    }

    /// For the mutant `state_of_before`: returns the old state instead of the new one.
    fn copy_artifact(&self, artifact_id: u64) -> Result<FinishedFile, CallError> {
        let source = ArtifactSource::open(&self.artifacts, artifact_id)?;
        let mut data = vec![0; usize::try_from(source.total_bytes()).unwrap_or(usize::MAX)];
        source.read_at(0, &mut data).map_err(|error| call_error(&error))?;
        FinishedFile::of(self.artifacts.files.clone(), &data)
    }

    /// Returns whether the next model needs no files. The last one outlives its job and this
    /// release, so it depends on no arithmetic.
    fn may_derive(&self, job: &JobRow, sealed: &RoundRow) -> Result<bool, CallError> {
        Ok(sealed.round + 1 < RoundPolicy::from_job(job).rounds
            && self.artifacts.chain_of(sealed.model_artifact)?.updates < CHAINED_UPDATES_MAX)
    }

    fn commit(
        &self,
        job: &JobRow,
        sealed: &RoundRow,
        ledger: &[ContributionRow],
        output: RoundOutput,
    ) -> Result<CommitModel, CallError> {
        let is_derived = self.may_derive(job, sealed)?;
        // An artifact expires if its commit is late, so the one that takes longest to store is
        // first.
        let (early, late) =
            if is_derived { (Some(output.update), None) } else { (None, Some(output.update)) };
        let early = early.map(UpdateParts::store).transpose()?;
        // The update is at most as large as the model.
        let later_bytes = output.state.writer.total_bytes() + output.model.writer.total_bytes();
        let waits_for_bytes = if is_derived { 0 } else { later_bytes };
        let place = |kind, file: FinishedFile| {
            let description = Description { waits_for_bytes, ..describe(job, kind) };
            if is_derived {
                self.artifacts.place_derived(&description, file)
            } else {
                self.artifacts.place(&description, file.writer, file.digest)
            }
        };
        let model = place("model", output.model)?;
        reach(Point::RoundModelPlaced);
        let state = match sealed.optimizer_state_artifact {
            before if before != 0 && raftgrid_base::mutant::on("state_of_before") => {
                self.copy_artifact(before)?
            }
            _ => output.state,
        };
        let state = place("state", state)?;
        let update = early.or(late.map(UpdateParts::store).transpose()?);
        reach(Point::RoundPlaced);
        let mut commit = CommitModel::new();
        commit.set_job_id(job.get_job().job_id.clone());
        commit.set_version(sealed.round + 1);
        commit.set_principal_bytes_max(self.artifacts.settings.principal_bytes_max);
        commit.set_model_artifact(model.artifact_id);
        commit.set_model_receipts(model.receipts.into());
        commit.set_model_digest(model.digest.to_vec());
        commit.set_optimizer_state_artifact(state.artifact_id);
        commit.set_optimizer_state_receipts(state.receipts.into());
        commit.set_optimizer_state_digest(state.digest.to_vec());
        commit.set_model_blake3(output.model_blake3.to_vec());
        commit.set_update_parts(update.unwrap_or_default().into());
        let weighed = ledger.iter().filter(|row| weight(row) > 0.0);
        let metrics: Vec<(f64, &str)> =
            weighed.map(|row| (weight(row), row.get_description().metrics_json.as_str())).collect();
        commit.set_metrics_json(raftgrid_aggregation::mean_metrics(&metrics));
        commit.set_sum_ms(output.sum_ms);
        commit.set_inputs_hash(output.inputs_hash.to_vec());
        Ok(commit)
    }
}

/// Describes a result of a round.
fn describe(job: &JobRow, kind: &str) -> Description {
    Description {
        kind: kind.to_owned(),
        job_id: job.get_job().job_id.clone(),
        principal: job.get_job().principal.clone(),
        unbudgeted: true,
        ..Description::default()
    }
}

/// A shard without data has weight 0, and isn't part of the mean.
fn weight(row: &ContributionRow) -> f64 {
    f64::from_bits(row.get_description().weight_bits)
}

/// Returns the contributions that have a weight. Fails if there are none.
fn summands(ledger: &[ContributionRow]) -> Result<Vec<ContributionRow>, CallError> {
    let weighed: Vec<_> = ledger.iter().filter(|row| weight(row) > 0.0).cloned().collect();
    if weighed.is_empty() {
        return Err(CallError::Invalid("no shard had data in this round".to_owned()));
    }
    Ok(if raftgrid_base::mutant::on("sum_by_arrival") { by_arrival(&weighed) } else { weighed })
}

fn failed(error: TrainError) -> CallError {
    error.source_error().map_or_else(|| CallError::Invalid(error.to_string()), call_error)
}

/// The same data would panic on every replica, so the round fails as with invalid data.
fn panic_as_error<T>(sum: impl FnOnce() -> Result<T, CallError>) -> Result<T, CallError> {
    contain(sum).map_err(|message| {
        CallError::Invalid(format!("the sum panicked: {message}; please report this bug"))
    })?
}

fn aggregate_error(error: CallError) -> AggregateError {
    let reason = error.to_string();
    match error {
        CallError::Full(_) => AggregateError::NoSpace(reason),
        CallError::Invalid(_) => AggregateError::Data(reason),
        _ => AggregateError::Temporary(reason),
    }
}

/// For the mutant `sum_by_arrival`: returns the contributions in the order of their arrival, with
/// the shard numbers of the right order.
fn by_arrival(ledger: &[ContributionRow]) -> Vec<ContributionRow> {
    let mut rows = ledger.to_vec();
    rows.sort_by_key(|row| row.position);
    rows.iter_mut().zip(ledger).for_each(|(row, place)| row.shard = place.shard);
    rows
}

/// Returns the rows that decide the result of a round. The contributions are the accepted ones,
/// sorted by shard.
fn round_rows(
    rows: &dyn Rows,
    job_id: &str,
    round: u64,
) -> Result<(JobRow, RoundRow, Vec<ContributionRow>), CallError> {
    let missing = || CallError::NotFound(format!("round {round} of job {job_id} does not exist"));
    let job = views::job_row(rows, job_id)?.ok_or_else(missing)?;
    let row = views::round_of(rows, job.sequence, round)?.ok_or_else(missing)?;
    let mut ledger = views::contributions(rows, job_id, round)?;
    ledger.retain(|row| !row.digest.is_empty());
    Ok((job, row, ledger))
}

fn round_rule(job: &JobRow, round: u64) -> Result<RoundRule, TrainError> {
    let job = job.get_job();
    RoundRule::from_proto(job.get_optimizer(), job.get_combine(), round)
}

#[cfg(test)]
mod tests {
    use raftgrid_proto::v1::{Combine, LearningRateSchedule, Optimizer};
    use raftgrid_state_machine::check_training;

    use super::*;

    const NUMBERS: [f64; 10] =
        [0.0, 1e-50, 1e-8, 0.3, 0.5, 0.999_999_999_9, 1.0, 2.0, 1e39, f64::NAN];

    /// A small random number generator for test cases.
    struct Draw(u64);

    impl Draw {
        fn below(&mut self, end: usize) -> usize {
            self.0 = self
                .0
                .wrapping_mul(6_364_136_223_846_793_005)
                .wrapping_add(1_442_695_040_888_963_407);
            ((self.0 >> 33) as usize) % end
        }

        /// Returns valid values more often than others, so that valid settings occur too.
        fn number(&mut self, usual: f64) -> f64 {
            if self.below(4) == 0 { NUMBERS[self.below(NUMBERS.len())] } else { usual }
        }

        fn name(&mut self, names: &[&str]) -> String {
            names[self.below(names.len())].to_owned()
        }

        fn optimizer(&mut self) -> Optimizer {
            let algorithm = self.name(&[
                "sgd", "adam", "adamw", "average", "fedavg", "fedavgm", "fedadam", "diloco",
                "magic",
            ]);
            let moments = matches!(algorithm.as_str(), "adam" | "adamw" | "fedadam");
            let usual = |there: bool, value: f64| if there { value } else { 0.0 };
            let mut optimizer = Optimizer {
                learning_rate: self.number(usual(true, 1.0)),
                momentum: self
                    .number(usual(matches!(algorithm.as_str(), "fedavgm" | "diloco"), 0.9)),
                nesterov: self.below(8) == 0,
                weight_decay: self.number(0.0),
                beta1: self.number(usual(moments, 0.9)),
                beta2: self.number(usual(moments, 0.99)),
                epsilon: self.number(usual(moments, 1e-8)),
                update_bits: if self.below(4) == 0 { self.below(10) as u32 } else { 0 },
                algorithm,
                ..Optimizer::default()
            };
            if self.below(3) == 0 {
                let kind = self.name(&["", "constant", "cosine", "linear", "step", "steep"]);
                let decays = kind == "cosine" || kind == "linear";
                let step = kind == "step";
                optimizer.set_schedule(LearningRateSchedule {
                    warmup_rounds: self.below(3) as u64,
                    decay_rounds: usual(decays ^ (self.below(8) == 0), 7.0) as u64,
                    final_factor: self.number(usual(decays, 0.1)),
                    step_rounds: usual(step ^ (self.below(8) == 0), 7.0) as u64,
                    step_factor: self.number(usual(step, 0.1)),
                    kind,
                    ..LearningRateSchedule::default()
                });
            }
            optimizer
        }

        fn combine(&mut self) -> Combine {
            let strategy = self.name(&["", "mean", "trimmed_mean", "median", "mode"]);
            let trim_fraction = self.number(0.0);
            Combine { strategy, trim_fraction, clip_norm: self.number(0.0), ..Combine::default() }
        }
    }

    #[test]
    fn a_full_quota_is_not_a_failure_of_the_round() {
        let error = aggregate_error(CallError::Full("full".to_owned()));
        assert!(matches!(error, AggregateError::NoSpace(_)), "{error}");
        let error = aggregate_error(CallError::Busy("this replica is busy".to_owned()));
        assert!(matches!(error, AggregateError::Temporary(_)), "{error}");
    }

    #[test]
    fn what_the_machine_accepts_is_what_the_step_can_do() {
        let mut draw = Draw(7);
        let mut accepted = 0;
        for _ in 0..40_000 {
            let optimizer = draw.optimizer();
            let combine = draw.combine();
            let machine = check_training(&optimizer, &combine);
            let step = RoundRule::from_proto(&optimizer, &combine, 3);
            assert_eq!(
                machine.is_ok(),
                step.is_ok(),
                "{machine:?} but {step:?} for {optimizer:?} {combine:?}"
            );
            accepted += usize::from(machine.is_ok());
        }
        assert!((4_000..36_000).contains(&accepted), "both kinds come up: {accepted}");
    }
}
