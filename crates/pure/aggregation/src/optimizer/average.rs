//! The mean of the trainers' models: `p := g`.
//!
//! Trainers send their models, and no deltas. In f32, `p − (p − x)` differs from `x` for about 1 %
//! of the weights, so FedAvg would change the model even of a single trainer.

use raftgrid_proto::v1::Optimizer;

use crate::element::Element;

use super::elementwise::{Elementwise, Slot};
use super::{OptimizerError, over_deltas};

/// Name of this algorithm in `Optimizer.algorithm`.
pub const AVERAGE: &str = "average";

/// Takes the same settings as FedAvg.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Average {
    /// Always 1.
    pub(super) learning_rate: f64,
}

impl Average {
    pub(super) fn from_proto(message: &Optimizer) -> Result<Self, OptimizerError> {
        Ok(Self { learning_rate: over_deltas::fedavg(message)?.learning_rate })
    }
}

impl Elementwise<0> for Average {
    fn slots(&self) -> [Slot; 0] {
        []
    }

    fn counts_steps(&self) -> bool {
        false
    }

    fn rule<E: Element>(&self, _step: u64) -> impl Fn(E, E, [E; 0]) -> (E, [E; 0]) {
        |_, mean, []| (mean, [])
    }
}
