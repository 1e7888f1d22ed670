//! FedAvg: the next model is the weighted mean of the trainers' models (McMahan et al.,
//! "Communication-Efficient Learning of Deep Networks from Decentralized Data", AISTATS 2017,
//! algorithm 1).
//!
//! Trainers send `delta = model − own model`. With Δ the weighted mean delta, the mean of their
//! models is
//!
//! ```text
//! p := p − Δ          SGD with learning rate 1
//! ```
//!
//! The learning rate must be 1, and schedules are not supported. With another learning rate, the
//! algorithm would be `sgd` over deltas, and jobs should name it so. There is no state.

use raftgrid_proto::v1::Optimizer;

use super::sgd::Sgd;
use super::{settings, OptimizerError};

/// Name of this algorithm in `Optimizer.algorithm`.
pub const FEDAVG: &str = "fedavg";

/// Validates the message: a learning rate of 1 and no other settings.
pub(super) fn sgd(message: &Optimizer) -> Result<Sgd, OptimizerError> {
    let rate = message.get_learning_rate();
    settings::checked("learning_rate", rate, rate == 1.0, "1: the mean of models has no other")?;
    settings::unused(message, &["momentum", "weight_decay", "beta1", "beta2", "epsilon"])?;
    settings::no_nesterov(message, FEDAVG)?;
    Ok(Sgd::over_deltas(rate, 0.0, false))
}
