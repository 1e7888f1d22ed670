//! Combines the contributions of a round into one, with the strategy that the job chose.

use std::ops::Range;

use raftgrid_proto::v1::Combine as CombineMessage;

use crate::contribution::Contribution;
use crate::mean::{Accumulator, Mean, MeanError};
use crate::order_statistics::{OrderStatistic, OrderStatistics};
use crate::tensor_file::Layout;

/// Names for `Combine.strategy`. An empty name means the first one.
pub const STRATEGIES: [&str; 3] = ["mean", "trimmed_mean", "median"];

/// Why a `Combine` message is invalid. Retrying does not help.
#[derive(Debug, thiserror::Error)]
pub enum CombineError {
    #[error(
        "failed to set up the combination: strategy `{0}` is unknown; use mean, trimmed_mean or \
         median"
    )]
    Strategy(String),
    /// A parameter is out of range.
    #[error("failed to set up the combination: {name} is {value}, it must be {range}")]
    Parameter {
        /// Field name.
        name: &'static str,
        value: f64,
        /// The allowed values.
        range: &'static str,
    },
}

/// How contributions are combined, without clipping.
#[derive(Debug, Clone, Copy, PartialEq, Default)]
pub enum Strategy {
    /// The weighted mean in shard order; see [`crate::mean`].
    #[default]
    Mean,
    /// An order statistic of each element, without weights; see [`crate::order_statistics`].
    Order(OrderStatistic),
}

/// A job's validated choice.
#[derive(Debug, Clone, Copy, PartialEq, Default)]
pub struct Combine {
    pub strategy: Strategy,
    /// Maximum Euclidean norm of a contribution. Larger contributions are scaled down to it; see
    /// [`crate::contribution`].
    pub clip_norm: Option<f64>,
}

impl Combine {
    /// Validates the message. The default message means the weighted mean. Fails for an unknown
    /// strategy, and for a parameter that is out of range or belongs to another strategy.
    pub fn from_proto(message: &CombineMessage) -> Result<Self, CombineError> {
        let fraction = message.get_trim_fraction();
        let clip = message.get_clip_norm();
        let [mean, trimmed_mean, median] = STRATEGIES;
        let strategy = match message.get_strategy() {
            "" => Strategy::Mean,
            name if name == mean => Strategy::Mean,
            name if name == median => Strategy::Order(OrderStatistic::Median),
            name if name == trimmed_mean => {
                Strategy::Order(OrderStatistic::TrimmedMean { fraction })
            }
            other => return Err(CombineError::Strategy(other.to_owned())),
        };
        let trims = matches!(strategy, Strategy::Order(OrderStatistic::TrimmedMean { .. }));
        if trims && !(0.0..0.5).contains(&fraction) {
            let range = "from 0 to below 0.5";
            return Err(CombineError::Parameter { name: "trim_fraction", value: fraction, range });
        }
        if !trims && fraction != 0.0 {
            let range = "0: only trimmed_mean trims";
            return Err(CombineError::Parameter { name: "trim_fraction", value: fraction, range });
        }
        if !(clip >= 0.0 && clip.is_finite()) {
            let range = "at least 0 and finite";
            return Err(CombineError::Parameter { name: "clip_norm", value: clip, range });
        }
        Ok(Self { strategy, clip_norm: (clip > 0.0).then_some(clip) })
    }

    /// Clips the contribution if the job requires it. Reads all of its elements.
    pub fn prepare<'a>(&self, contribution: Contribution<'a>) -> Contribution<'a> {
        match self.clip_norm {
            Some(norm_max) => contribution.clipped(norm_max),
            None => contribution,
        }
    }
}

/// Combines a range of elements over all shards, in shard order. Ranges are independent of each
/// other.
#[derive(Debug)]
pub enum Combiner {
    /// Memory: one accumulator element for each element of the range.
    Mean(Accumulator),
    /// Memory: one element for each element of the range and each shard.
    Order(OrderStatistics),
}

impl Combiner {
    /// Creates a combiner for a range of elements, numbered through the model's tensors in
    /// canonical order. `shards` is the sealed list, strictly increasing.
    pub fn with_range(
        range: Range<usize>,
        model: &Layout,
        shards: &[u32],
        strategy: Strategy,
    ) -> Result<Self, MeanError> {
        Ok(match strategy {
            Strategy::Mean => Self::Mean(Accumulator::with_range(range, model, shards)?),
            Strategy::Order(statistic) => {
                Self::Order(OrderStatistics::with_range(range, model, shards, statistic)?)
            }
        })
    }

    /// Returns the shard that [`Combiner::add`] expects next, or `None` if all were added.
    pub fn next_shard(&self) -> Option<u32> {
        match self {
            Self::Mean(accumulator) => accumulator.next_shard(),
            Self::Order(statistics) => statistics.next_shard(),
        }
    }

    /// Adds the next shard's contribution after [`Combine::prepare`]. Weight 0 counts as 1. An
    /// error changes nothing.
    pub fn add(
        &mut self,
        shard: u32,
        contribution: &Contribution<'_>,
        weight: f64,
    ) -> Result<(), MeanError> {
        match self {
            Self::Mean(accumulator) => accumulator.add_contribution(shard, contribution, weight),
            Self::Order(statistics) => statistics.add(shard, contribution, weight),
        }
    }

    /// Returns the combined range. Fails unless every sealed shard was added.
    pub fn finish(self) -> Result<Mean, MeanError> {
        match self {
            Self::Mean(accumulator) => accumulator.finish(),
            Self::Order(statistics) => statistics.finish(),
        }
    }
}
