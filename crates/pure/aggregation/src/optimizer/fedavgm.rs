//! FedAvgM: FedAvg with server momentum (Hsu, Qi and Brown, "Measuring the Effects of Non-Identical
//! Data Distribution for Federated Visual Classification", 2019, section 4.3), with the server
//! learning rate of Reddi et al., "Adaptive Federated Optimization", ICLR 2021.
//!
//! Trainers send `delta = model − own model`. With Δ the weighted mean delta and velocity `v`
//! (initially +0):
//!
//! ```text
//! v := μ·v + Δ
//! p := p − η·v
//! ```
//!
//! The state has `momentum/NAME`.

use raftgrid_proto::v1::Optimizer;

use super::sgd::Sgd;
use super::{settings, OptimizerError};

/// Name of this algorithm in `Optimizer.algorithm`.
pub const FEDAVGM: &str = "fedavgm";

/// Validates the message: learning rate above 0, momentum in (0, 1), no other settings.
pub(super) fn sgd(message: &Optimizer) -> Result<Sgd, OptimizerError> {
    settings::unused(message, &["weight_decay", "beta1", "beta2", "epsilon"])?;
    settings::no_nesterov(message, FEDAVGM)?;
    let (rate, momentum) = (settings::learning_rate(message)?, settings::momentum_above_0(message)?);
    Ok(Sgd::over_deltas(rate, momentum, false))
}
