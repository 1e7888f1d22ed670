//! A round during its aggregation: the initial model, its state and its rule. Callers combine the
//! contributions window by window; the last step applies the optimizer.

use std::ops::Range;

use crate::aggregate::{next_rounded_model, Aggregated, TrainError};
use crate::combine::{Combiner, Strategy};
use crate::contribution::Contribution;
use crate::frame::Frame;
use crate::guard::{check_model, GuardLimits};
use crate::mean::Mean;
use crate::rule::RoundRule;

/// The inputs that all windows share. The choice of windows does not affect the result.
pub struct Round<'a> {
    model: Frame<'a>,
    state: Option<Frame<'a>>,
    rule: RoundRule,
}

impl<'a> Round<'a> {
    /// Creates a round. `state` is `None` before the first step. Fails if model or state are
    /// invalid.
    pub fn new(model: &'a [u8], state: Option<&'a [u8]>, rule: RoundRule) -> Result<Self, TrainError> {
        let model = check_model(model, &GuardLimits::default()).map_err(TrainError::Model)?;
        let state = state.map(Frame::parse).transpose().map_err(TrainError::State)?;
        Ok(Self { model, state, rule })
    }

    /// Returns the number of elements in the model.
    pub fn elements(&self) -> usize {
        self.model.layout().elements()
    }

    /// Returns consecutive ranges of elements that cover the model. The mean uses a single window,
    /// because its memory does not grow with the number of shards. Order statistics keep every
    /// decoded contribution in memory, so a window holds at most `bytes_max` bytes of them, but at
    /// least one element.
    pub fn windows(&self, shards: usize, bytes_max: usize) -> Vec<Range<usize>> {
        let elements = self.model.layout().elements();
        let window = match self.rule.combine.strategy {
            Strategy::Mean => elements,
            Strategy::Order(_) => bytes_max / (shards.max(1) * size_of::<f64>()),
        };
        let window = window.max(1);
        (0..elements).step_by(window).map(|from| from..elements.min(from + window)).collect()
    }

    /// Returns the combiner for a window. `shards` is the sealed list, strictly increasing.
    pub fn combiner(&self, window: Range<usize>, shards: &[u32]) -> Result<Combiner, TrainError> {
        let strategy = self.rule.combine.strategy;
        Ok(Combiner::with_range(window, self.model.layout(), shards, strategy)?)
    }

    /// Adds the next shard's contribution, encoded or not. Weight 0 counts as 1. An error changes
    /// nothing.
    pub fn add(&self, combiner: &mut Combiner, shard: u32, weight: f64, bytes: &[u8]) -> Result<(), TrainError> {
        let contribution = Contribution::parse(self.model.layout(), bytes, &GuardLimits::default())
            .map_err(|cause| TrainError::Contribution { shard, cause })?;
        combiner.add(shard, &self.rule.combine.prepare(contribution), weight)?;
        Ok(())
    }

    /// Returns the next model and state. `windows` has the results of all windows, in order.
    pub fn finish(&self, windows: Vec<Mean>) -> Result<Aggregated, TrainError> {
        let mut windows = windows.into_iter();
        let mut combined = windows.next().unwrap_or_else(|| {
            let changes = vec![false; self.model.layout().tensors().len()];
            Mean { data: Vec::new(), weight_sum: 0.0, changes }
        });
        for window in windows {
            combined.data.extend_from_slice(&window.data);
        }
        next_rounded_model(&self.model, self.state.as_ref(), &combined, &self.rule.optimizer, self.rule.update_bits)
    }
}
