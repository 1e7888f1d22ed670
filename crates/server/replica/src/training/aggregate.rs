//! Sums a sealed round, and stores its update.
//!
//! `sliced_sum` provides the update slice by slice, so memory does not grow with the model. The
//! aggregator makes the update durable, and returns the command that commits it. It doesn't apply
//! the update: the next model and state are derived artifacts (decision 0088). The update has the
//! same bytes on every replica, so a new leader can repeat the sum.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use parking_lot::Mutex;
use raftgrid_aggregation::RoundRule;
use raftgrid_aggregation::slices::{RoundBackoff, SliceClient, Slicing};
use raftgrid_base::panics::contain;
use raftgrid_controllers::AggregateError;
use raftgrid_crashpoint::{Point, reach};
use raftgrid_os::digest::Algorithm;
use raftgrid_os::pool::Pool;
use raftgrid_proto::v1::{
    CommitModel, ContributionRow, JobRow, RecomputeRoundResponse, RoundPhase, RoundRow,
};
use raftgrid_state_machine::{
    RoundInputs, Rows, UPDATE_KIND, known_model, round_inputs_hash, views,
};
use slog::{Logger, warn};

use crate::artifacts::sources::{OutputFile, train_error};
use crate::artifacts::store::{Artifacts, Description};
use crate::limits::{CHAINED_UPDATES_MAX, SLICED_SUMS_MAX};
use crate::ports::CallError;
use crate::training::checkpoints::Checkpoints;
use crate::training::models::Models;
use crate::training::sliced_sum::{SealedRound, SlicedSum};
use crate::training::update_parts::UpdateParts;
use crate::training::{confirmation, recompute};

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
    pub checkpoints: Checkpoints,
    logger: Logger,
}

/// The rows that decide the result of a round.
struct RoundRows {
    job: JobRow,
    round: RoundRow,
    /// The accepted contributions, sorted by shard.
    ledger: Vec<ContributionRow>,
}

impl RoundRows {
    fn read(rows: &dyn Rows, job_id: &str, number: u64) -> Result<Self, CallError> {
        let missing =
            || CallError::NotFound(format!("round {number} of job {job_id} does not exist"));
        let job = views::job_row(rows, job_id)?.ok_or_else(missing)?;
        let round = views::round_of(rows, job.sequence, number)?.ok_or_else(missing)?;
        let mut ledger = views::contributions(rows, job_id, number)?;
        ledger.retain(|row| !row.digest.is_empty());
        Ok(Self { job, round, ledger })
    }

    /// `summands` are the contributions that have a weight.
    fn sealed<'a>(&'a self, summands: &'a [ContributionRow]) -> Result<SealedRound<'a>, CallError> {
        let job = self.job.get_job();
        let rule = RoundRule::from_proto(job.get_optimizer(), job.get_combine(), self.round.round);
        let inputs = RoundInputs::from_rows(&self.job, &self.round, &self.ledger);
        Ok(SealedRound {
            job: &self.job,
            row: &self.round,
            ledger: summands,
            rule: rule.map_err(train_error)?,
            inputs_hash: round_inputs_hash(&inputs),
        })
    }
}

impl RoundAggregator {
    pub(crate) fn new(
        artifacts: Arc<Artifacts>,
        models: Arc<Models>,
        workers: Arc<dyn SliceClient>,
        pools: SumPools,
        checkpoints: Checkpoints,
        logger: Logger,
    ) -> Self {
        Self {
            artifacts,
            models,
            workers,
            running: Mutex::default(),
            backoffs: Mutex::default(),
            pools,
            checkpoints,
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

    fn rows(&self, job_id: &str, round: u64) -> Result<RoundRows, CallError> {
        RoundRows::read(self.artifacts.views.view().0.as_ref(), job_id, round)
    }

    /// Returns the rows of a sealed round once its model is known. Blocks.
    fn rows_to_sum(&self, job_id: &str, round: u64) -> Result<RoundRows, CallError> {
        let mut rows = self.rows(job_id, round)?;
        if known_model(&rows.round, &rows.ledger).is_none() {
            // This withdraws the gradients of any other model.
            confirmation::confirm_round(&self.artifacts, &rows.job, round)?;
            rows = self.rows(job_id, round)?;
        }
        if rows.round.phase != RoundPhase::ROUND_SEALED {
            return Err(CallError::Unavailable(format!("round {round} is no longer sealed")));
        }
        Ok(rows)
    }

    fn sum(&self, job_id: &str, round: u64) -> Result<CommitModel, CallError> {
        let rows = self.rows_to_sum(job_id, round)?;
        let model_artifact = rows.round.model_artifact;
        if self.artifacts.chain_of(model_artifact)?.updates >= CHAINED_UPDATES_MAX {
            self.checkpoints.store(model_artifact)?;
        }
        UpdateParts::delete_leftovers(&self.artifacts, &rows.job, &rows.round)?;
        self.drop_decoded_gradients_before(job_id, round);
        reach(Point::RoundBeforeSum);
        let started_ms = self.artifacts.clock.monotonic_ms();
        let summands = summands(&rows.ledger)?;
        let sealed = rows.sealed(&summands)?;
        let plan = self.models.plan(&rows.job, model_artifact)?;
        let (model_bytes, state_bytes) = plan.output_bytes();
        let mut update = self.empty_update(sealed, model_bytes);
        let update_digest = self.sum_in_slices(sealed, plan.slicing(), &mut update)?;
        let sum_ms = self.artifacts.clock.monotonic_ms() - started_ms;
        reach(Point::RoundSummed);

        // An artifact expires if its commit is late, so the one that takes long to store is first.
        let update_parts = update.store()?;
        let next_model =
            self.artifacts.begin_derived(&describe(&rows.job, "model"), model_bytes)?;
        reach(Point::RoundModelPlaced);
        let next_state =
            self.artifacts.begin_derived(&describe(&rows.job, "state"), state_bytes)?;
        reach(Point::RoundPlaced);
        Ok(CommitModel {
            job_id: job_id.to_owned(),
            version: round + 1,
            principal_bytes_max: self.artifacts.settings.principal_bytes_max,
            model_artifact: next_model,
            optimizer_state_artifact: next_state,
            update_parts: update_parts.into(),
            update_digest: update_digest.to_vec(),
            metrics_json: mean_metrics(&rows.ledger),
            sum_ms,
            inputs_hash: sealed.inputs_hash.to_vec(),
            ..CommitModel::default()
        })
    }

    /// Removes the stored gradients of the round before `next` from the cache, so that new files
    /// can reuse their space. A later reader decodes them again.
    fn drop_decoded_gradients_before(&self, job_id: &str, next: u64) {
        // Round 0 has no previous round, and old rounds are no longer kept.
        let previous = next.checked_sub(1).and_then(|round| self.rows(job_id, round).ok());
        for row in previous.iter().flat_map(|rows| &rows.ledger) {
            self.artifacts.files.cache().forget(row.artifact_id);
        }
    }

    /// Computes a committed round again, and returns the digests beside those in the ledger. It
    /// sums the gradients only if the replicas have stored all. Fails if the round is not committed
    /// or no longer kept.
    pub(crate) fn recompute(
        &self,
        job_id: &str,
        round: u64,
    ) -> Result<RecomputeRoundResponse, CallError> {
        let rows = self.rows(job_id, round)?;
        recompute::check_is_kept(&rows.job, &rows.round)?;
        if rows.ledger.iter().any(|row| row.artifact_id == 0) {
            return recompute::from_stored_update(&self.artifacts, &rows.job, &rows.round);
        }
        let summands = summands(&rows.ledger)?;
        let plan = self.models.plan(&rows.job, rows.round.model_artifact)?;
        let mut sum = self.begin_sum(rows.sealed(&summands)?, plan.slicing())?;
        let mut update = OutputFile::new(self.artifacts.files.clone(), Algorithm::Blake3);
        sum.write_to(&mut update)?;
        let update = update.finish()?.spooled()?;
        let response = recompute::from_update(&self.artifacts, &rows.job, &rows.round, &update)?;
        Ok(RecomputeRoundResponse { contributions: rows.ledger.len() as u32, ..response })
    }

    /// Returns an update that stores its parts during the sum, if slices arrive over the network.
    fn empty_update(&self, round: SealedRound<'_>, model_bytes: u64) -> UpdateParts {
        let mut description = describe(round.job, UPDATE_KIND);
        description.algorithm = Algorithm::Blake3;
        let is_stored_early = round.ledger.iter().any(ContributionRow::has_holder);
        if is_stored_early {
            // At worst, the leader fetches all gradients before the last part is stored.
            description.waits_for_bytes = (round.ledger.len() as u64 + 1) * model_bytes;
        }
        let pool = is_stored_early.then(|| self.pools.updates.clone());
        UpdateParts::new(self.artifacts.clone(), description, pool)
    }

    fn begin_sum<'a>(
        &'a self,
        round: SealedRound<'a>,
        slicing: &Arc<Slicing>,
    ) -> Result<SlicedSum<'a>, CallError> {
        SlicedSum::begin(&self.artifacts, self.workers.as_ref(), round, slicing.clone())
    }

    /// Writes the update, and returns its digest. If workers have summed all slices, it remembers
    /// where they are. Blocks.
    fn sum_in_slices(
        &self,
        round: SealedRound<'_>,
        slicing: &Arc<Slicing>,
        update: &mut UpdateParts,
    ) -> Result<[u8; 32], CallError> {
        let mut sum = self.begin_sum(round, slicing)?;
        let backoff = self.backoffs.lock().get(&round.job.sequence).copied().unwrap_or_default();
        let chosen = if backoff.allows(round.row.round) { sum.choose_aggregators() } else { 0 };
        sum.write_to(update)?;
        // No holder was lost, so an aggregator that has failed probably can't reach another one.
        let have_all_summed = sum.aggregator_count() == chosen;
        if chosen > 0 {
            self.record_aggregators(round, have_all_summed);
        }
        if let Some(slices) = sum.places(update.total_bytes()).filter(|_| have_all_summed) {
            self.models.keep_slices(round.job, slices);
        }
        Ok(sum.update_digest())
    }

    fn record_aggregators(&self, round: SealedRound<'_>, is_success: bool) {
        let mut backoffs = self.backoffs.lock();
        backoffs.entry(round.job.sequence).or_default().record(round.row.round, is_success);
        if backoffs.len() > SLICED_SUMS_MAX {
            backoffs.pop_first();
        }
    }
}

fn mean_metrics(ledger: &[ContributionRow]) -> String {
    let weighed = ledger.iter().filter(|row| weight(row) > 0.0);
    let metrics: Vec<(f64, &str)> =
        weighed.map(|row| (weight(row), row.get_description().metrics_json.as_str())).collect();
    raftgrid_aggregation::mean_metrics(&metrics)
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
