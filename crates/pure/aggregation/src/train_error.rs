//! Why a round can't be aggregated.

use crate::combine::CombineError;
use crate::mean::MeanError;
use crate::optimizer::OptimizerError;
use crate::schedule::ScheduleError;
use crate::source::SourceError;
use crate::tensor_file_error::TensorFileError;
use crate::validation::ValidationError;

/// Why a round has no next model. The same inputs always fail in the same way, except if bytes
/// could not be read or written (see [`TrainError::source_error`]).
#[derive(Debug, thiserror::Error)]
pub enum TrainError {
    /// The current model is invalid.
    #[error("failed to aggregate: the model: {0}")]
    Model(ValidationError),
    /// The optimizer state is invalid.
    #[error("failed to aggregate: the optimizer's state: {0}")]
    State(TensorFileError),
    /// A contribution is invalid.
    #[error("failed to aggregate: shard {shard}: {cause}")]
    Contribution { shard: u32, cause: ValidationError },
    #[error(transparent)]
    Mean(#[from] MeanError),
    #[error(transparent)]
    Optimizer(#[from] OptimizerError),
    #[error(transparent)]
    Combine(#[from] CombineError),
    #[error(transparent)]
    Schedule(#[from] ScheduleError),
    /// A schedule is set for an algorithm with a fixed learning rate.
    #[error("failed to aggregate: {0} does not take a schedule")]
    ScheduleUnused(&'static str),
    /// A schedule is set, but the round number is unknown.
    #[error(
        "failed to aggregate: the optimizer has a schedule, which needs the number of the round"
    )]
    RoundNeeded,
    /// The result contains NaN or infinity: training diverged.
    #[error("failed to aggregate: the next {what}: {cause}; a smaller learning rate may help")]
    NotFinite {
        /// "model" or "state".
        what: &'static str,
        cause: ValidationError,
    },
    /// A tensor of the update can't be quantized: training diverged.
    #[error(
        "failed to aggregate: the next update: tensor `{0}` is not finite or too large; a \
         smaller learning rate may help"
    )]
    UpdateTooLarge(String),
    #[error(
        "failed to aggregate: tensor `{0}` has the name of another tensor's scales; rename it, \
         or set bits=32"
    )]
    NameOfScale(String),
    #[error("failed to aggregate: the header of the update: {0}")]
    UpdateHeader(TensorFileError),
    /// The file is not an update of this model.
    #[error("failed to apply the update: {0}")]
    Update(ValidationError),
    #[error(transparent)]
    Source(#[from] SourceError),
}

impl TrainError {
    /// Returns the I/O error, if that was the cause. A retry may then help.
    pub fn source_error(&self) -> Option<&SourceError> {
        match self {
            Self::Source(error) | Self::State(TensorFileError::Source(error)) => Some(error),
            Self::Model(cause) | Self::Update(cause) | Self::Contribution { cause, .. } => {
                cause.source_error()
            }
            Self::State(_)
            | Self::Mean(_)
            | Self::Optimizer(_)
            | Self::Combine(_)
            | Self::Schedule(_)
            | Self::ScheduleUnused(_)
            | Self::RoundNeeded
            | Self::UpdateTooLarge(_)
            | Self::NameOfScale(_)
            | Self::UpdateHeader(_)
            | Self::NotFinite { .. } => None,
        }
    }
}
