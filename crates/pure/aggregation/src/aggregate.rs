//! Aggregates a round: computes model r + 1 and state r + 1 from model r, state r and the sealed
//! contributions in shard order.

use raftgrid_proto::v1::{Combine as CombineMessage, Optimizer};

use crate::combine::Combiner;
use crate::contribution::Contribution;
use crate::mean::Mean;
use crate::norm::l2_norm;
use crate::optimizer::{OptimizerError, ServerOptimizer};
use crate::quantization::Bits;
use crate::rule::RoundRule;
use crate::tensor_file::TensorFile;
use crate::train_error::TrainError;
use crate::update;
use crate::validation::{ValidationLimits, check_model};

/// The result of a round.
#[derive(Debug, Clone, PartialEq)]
pub struct Aggregated {
    /// Model r + 1 as a canonical file.
    pub model: Vec<u8>,
    /// State r + 1 as a canonical file. Without tensors if the optimizer has no state.
    pub state: Vec<u8>,
    /// Sum of the weights.
    pub weight_sum: f64,
    /// Euclidean norm of the combined contribution over all elements except changes.
    pub gradient_norm: f64,
}

/// Aggregates a round, one contribution after the other. The mean needs memory for one accumulator,
/// whatever the number of shards. Trimmed mean and median keep every contribution in memory, so
/// replicas process large models in windows instead.
pub struct Aggregator<'a> {
    model: TensorFile<'a>,
    state: Option<TensorFile<'a>>,
    rule: RoundRule,
    combiner: Combiner,
}

impl<'a> Aggregator<'a> {
    /// Uses the weighted mean and the given optimizer. `state` is `None` before the first step.
    /// `shards` is the sealed list, strictly increasing. Fails for an optimizer with a
    /// learning-rate schedule, which needs the round number; use [`Aggregator::with_rule`] instead.
    pub fn new(
        model: &'a [u8],
        state: Option<&'a [u8]>,
        shards: &[u32],
        optimizer: &Optimizer,
    ) -> Result<Self, TrainError> {
        if optimizer.has_schedule() {
            return Err(TrainError::RoundNeeded);
        }
        let rule = RoundRule::from_proto(optimizer, &CombineMessage::default(), 0)?;
        Self::with_rule(model, state, shards, rule)
    }

    /// Like `new`, with the rule of a specific round.
    pub fn with_rule(
        model: &'a [u8],
        state: Option<&'a [u8]>,
        shards: &[u32],
        rule: RoundRule,
    ) -> Result<Self, TrainError> {
        let model = check_model(model, &ValidationLimits::default()).map_err(TrainError::Model)?;
        let state = state.map(TensorFile::parse).transpose().map_err(TrainError::State)?;
        let layout = model.layout();
        let combiner =
            Combiner::with_range(0..layout.elements(), layout, shards, rule.combine.strategy)?;
        Ok(Self { model, state, rule, combiner })
    }

    /// Returns the shard that [`Aggregator::add`] expects next, or `None` if all were added.
    pub fn next_shard(&self) -> Option<u32> {
        self.combiner.next_shard()
    }

    /// Adds the next shard's contribution, encoded or not. Weight 0 counts as 1. An error changes
    /// nothing.
    pub fn add(&mut self, shard: u32, weight: f64, bytes: &[u8]) -> Result<(), TrainError> {
        let layout = self.model.layout();
        let limits = ValidationLimits::default();
        let refused = |cause| TrainError::Contribution { shard, cause };
        let contribution = Contribution::parse(layout, bytes, &limits).map_err(refused)?;
        self.combiner.add(shard, &self.rule.combine.prepare(contribution), weight)?;
        Ok(())
    }

    /// Returns the next model and state. Fails unless every sealed shard was added.
    pub fn finish(self) -> Result<Aggregated, TrainError> {
        let combined = self.combiner.finish()?;
        next_model(
            &self.model,
            self.state.as_ref(),
            combined,
            &self.rule.optimizer,
            self.rule.update_bits,
        )
    }
}

/// Turns the combined contribution into the update, and applies the optimizer. Fails if the state
/// belongs to another model or if the result is not finite.
fn next_model(
    model: &TensorFile<'_>,
    state: Option<&TensorFile<'_>>,
    mut combined: Mean,
    optimizer: &ServerOptimizer,
    update_bits: Option<Bits>,
) -> Result<Aggregated, TrainError> {
    let tensors = model.layout().split(&combined.data).zip(&combined.changes);
    let gradient_norm =
        l2_norm(tensors.filter(|(_, is_change)| !**is_change).map(|(tensor, _)| tensor));
    update::check_names(model.layout(), update_bits)?;
    update::round(model.layout(), &mut combined, update_bits)?;
    let output = optimizer.step(model, &combined, state)?;
    check_next("model", &output.model)?;
    check_next("state", &output.state)?;
    Ok(Aggregated {
        model: output.model,
        state: output.state,
        weight_sum: combined.weight_sum,
        gradient_norm,
    })
}

/// Aggregates a whole round in one call. `contributions` is in shard order, as in the ledger.
pub fn aggregate<B: AsRef<[u8]>>(
    model: &[u8],
    state: Option<&[u8]>,
    contributions: impl IntoIterator<Item = (f64, B)>,
    optimizer: &Optimizer,
) -> Result<Aggregated, TrainError> {
    let contributions: Vec<(f64, B)> = contributions.into_iter().collect();
    let shards: Vec<u32> =
        (0..contributions.len()).map(|shard| u32::try_from(shard).unwrap_or(u32::MAX)).collect();
    let mut aggregator = Aggregator::new(model, state, &shards, optimizer)?;
    for (shard, (weight, bytes)) in shards.iter().zip(&contributions) {
        aggregator.add(*shard, *weight, bytes.as_ref())?;
    }
    aggregator.finish()
}

fn check_next(what: &'static str, bytes: &[u8]) -> Result<(), TrainError> {
    let tensor_file = TensorFile::parse(bytes).map_err(OptimizerError::TensorFile)?;
    crate::validation::check_finite(&tensor_file)
        .map_err(|cause| TrainError::NotFinite { what, cause })
}
