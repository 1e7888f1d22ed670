//! Server optimizers: compute the next model from a round's combined contribution.
//!
//! **Sign.** An optimizer subtracts: `p := p − η·u(g)`. Trainers therefore send values that point
//! uphill, as gradients do. For local steps, they send a *delta* (pseudo-gradient): `delta = model
//! of the round − the trainer's own model after its steps`. With this sign, FedAvg computes the
//! mean of the trainers' models.
//!
//! | `Optimizer.algorithm` | trainers send | source |
//! |---|---|---|
//! | `sgd` | gradients | Sutskever et al., ICML 2013 |
//! | `adam` | gradients | Kingma and Ba, ICLR 2015 |
//! | `adamw` | gradients | Loshchilov and Hutter, ICLR 2019 |
//! | `average` | models | Stich, ICLR 2019 |
//! | `fedavg` | deltas | McMahan et al., AISTATS 2017 |
//! | `fedavgm` | deltas | Hsu, Qi and Brown 2019 |
//! | `fedadam` | deltas | Reddi et al., ICLR 2021 |
//! | `diloco` | deltas | Douillard et al. 2023 |
//!
//! **Settings** are given in f64 and rounded once to the tensor's dtype. Every operation is then
//! computed and rounded separately in that dtype. There are no defaults, and settings that an
//! algorithm does not support must be 0, so that the ledger hashes exactly what was used. The older
//! `sgd` ignores unsupported settings.

pub(crate) mod elementwise;

pub mod adam;
pub mod average;
pub mod fedadam;
pub mod over_deltas;
pub mod settings;
pub mod sgd;

use raftgrid_proto::v1::Optimizer;

use crate::mean::Mean;
use crate::tensor_file::{Layout, TensorFile};
use elementwise::Elementwise;

use crate::tensor_file_error::TensorFileError;

pub use adam::{ADAM, ADAMW, Adam};
pub use average::{AVERAGE, Average};
pub use fedadam::{FEDADAM, FedAdam};
pub use over_deltas::{DILOCO, FEDAVG, FEDAVGM};
pub use sgd::{MOMENTUM_PREFIX, SGD, Sgd};

/// Prefix of state tensors with the decayed mean of gradients.
pub const FIRST_MOMENT_PREFIX: &str = "first_moment/";
/// Prefix of state tensors with the decayed mean of squared gradients.
pub const SECOND_MOMENT_PREFIX: &str = "second_moment/";
/// Name of the state tensor with the number of completed steps: F64, one for each tensor of the
/// model.
pub const STEP_NAME: &str = "step";

/// Why an optimizer cannot be used. Retrying does not help.
#[derive(Debug, thiserror::Error)]
pub enum OptimizerError {
    #[error(
        "failed to set up the optimizer: algorithm `{0}` is unknown; use sgd, adam, adamw, \
         average, fedavg, fedavgm, fedadam or diloco"
    )]
    Algorithm(String),
    /// A hyper-parameter is out of range.
    #[error("failed to set up the optimizer: {name} is {value}, it must be {range}")]
    Parameter {
        /// Field name.
        name: &'static str,
        value: f64,
        /// The allowed values.
        range: &'static str,
    },
    /// Nesterov momentum requires a momentum.
    #[error("failed to set up the optimizer: nesterov needs a momentum above 0")]
    Nesterov,
    /// The algorithm has no `nesterov` setting.
    #[error("failed to set up the optimizer: {0} does not take nesterov")]
    NesterovUnused(&'static str),
    /// The state belongs to another model or to other hyper-parameters.
    #[error("failed to step the optimizer: its state does not match the model and the algorithm")]
    State,
    /// A tensor file could not be written.
    #[error(transparent)]
    TensorFile(#[from] TensorFileError),
}

/// Model and state after a step, as canonical files.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StepOutput {
    /// Model r + 1.
    pub model: Vec<u8>,
    /// State r + 1.
    pub state: Vec<u8>,
}

/// The job's optimizer with validated settings.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum ServerOptimizer {
    /// Also `fedavg`, `fedavgm` and `diloco`, which are SGD over deltas.
    Sgd(Sgd),
    /// Also `adamw`.
    Adam(Adam),
    /// Adam over mean deltas.
    FedAdam(FedAdam),
    Average(Average),
}

/// An operation on an algorithm with any number of slots.
pub(crate) trait Visitor {
    type Output;
    fn visit<const N: usize>(self, algorithm: &impl Elementwise<N>) -> Self::Output;
}

impl ServerOptimizer {
    /// Calls the visitor with the selected algorithm.
    pub(crate) fn visit<V: Visitor>(&self, visit: V) -> V::Output {
        match self {
            Self::Sgd(sgd) => sgd.visit(visit),
            Self::Adam(adam) => visit.visit(adam),
            Self::FedAdam(fedadam) => visit.visit(fedadam),
            Self::Average(average) => visit.visit(average),
        }
    }

    /// Validates the message. Fails for an unknown algorithm or a setting that is out of range.
    pub fn from_proto(message: &Optimizer) -> Result<Self, OptimizerError> {
        Ok(match message.get_algorithm() {
            SGD => Self::Sgd(Sgd::from_proto(message)?),
            ADAM | ADAMW => Self::Adam(Adam::from_proto(message)?),
            AVERAGE => Self::Average(Average::from_proto(message)?),
            FEDAVG => Self::Sgd(over_deltas::fedavg(message)?),
            FEDAVGM | DILOCO => Self::Sgd(over_deltas::with_momentum(message)?),
            FEDADAM => Self::FedAdam(FedAdam::from_proto(message)?),
            other => return Err(OptimizerError::Algorithm(other.to_owned())),
        })
    }

    fn learning_rate_mut(&mut self) -> &mut f64 {
        match self {
            Self::Sgd(sgd) => &mut sgd.learning_rate,
            Self::Adam(adam) => &mut adam.learning_rate,
            Self::FedAdam(fedadam) => &mut fedadam.learning_rate,
            Self::Average(average) => &mut average.learning_rate,
        }
    }

    /// Returns the learning rate of the message, without a schedule.
    pub fn learning_rate(mut self) -> f64 {
        *self.learning_rate_mut()
    }

    /// Returns the same optimizer with another learning rate, as computed by a schedule. With 0,
    /// the model stays the same and only the state changes.
    #[must_use]
    pub fn with_learning_rate(mut self, learning_rate: f64) -> Self {
        *self.learning_rate_mut() = learning_rate;
        self
    }

    /// Returns the layout of the state for a model.
    pub fn state_layout(&self, model: &Layout) -> Result<Layout, TensorFileError> {
        self.visit(StateLayout { model })
    }

    /// Runs one step. `combined` is the combined contribution for all elements. `state` is `None`
    /// in the first step. The caller must check that the result is finite.
    pub fn step(
        &self,
        model: &TensorFile<'_>,
        combined: &Mean,
        state: Option<&TensorFile<'_>>,
    ) -> Result<StepOutput, OptimizerError> {
        self.visit(Step { model, combined, state })
    }
}

struct StateLayout<'a> {
    model: &'a Layout,
}

impl Visitor for StateLayout<'_> {
    type Output = Result<Layout, TensorFileError>;

    fn visit<const N: usize>(self, algorithm: &impl Elementwise<N>) -> Self::Output {
        elementwise::state_layout(algorithm, self.model)
    }
}

struct Step<'a> {
    model: &'a TensorFile<'a>,
    combined: &'a Mean,
    state: Option<&'a TensorFile<'a>>,
}

impl Visitor for Step<'_> {
    type Output = Result<StepOutput, OptimizerError>;

    fn visit<const N: usize>(self, algorithm: &impl Elementwise<N>) -> Self::Output {
        elementwise::step(algorithm, self.model, self.combined, self.state)
    }
}
