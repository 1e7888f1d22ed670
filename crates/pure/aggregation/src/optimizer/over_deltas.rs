//! FedAvg, FedAvgM and the outer optimizer of DiLoCo: SGD over deltas.
//!
//! Trainers send `delta = model − own model`. With Δ the weighted mean delta, and the velocity `v`
//! (initially +0, in the state as `momentum/NAME`):
//!
//! ```text
//! fedavg     p := p − Δ                              the weighted mean of the trainers' models
//! fedavgm    v := μ·v + Δ;  p := p − η·v
//! diloco     v := μ·v + Δ;  p := p − η·(Δ + μ·v)
//! ```

use raftgrid_proto::v1::Optimizer;

use super::sgd::Sgd;
use super::{OptimizerError, settings};

/// McMahan et al., "Communication-Efficient Learning of Deep Networks from Decentralized Data",
/// AISTATS 2017, algorithm 1.
pub const FEDAVG: &str = "fedavg";
/// Hsu, Qi and Brown, "Measuring the Effects of Non-Identical Data Distribution for Federated
/// Visual Classification", 2019, section 4.3, with the server learning rate of Reddi et al.,
/// ICLR 2021.
pub const FEDAVGM: &str = "fedavgm";
/// Douillard et al., "DiLoCo: Distributed Low-Communication Training of Language Models", 2023,
/// algorithm 1. The authors use η = 0.7 and μ = 0.9.
pub const DILOCO: &str = "diloco";

/// Takes a learning rate of 1 and no other settings. With another rate, it would be `sgd`.
pub(super) fn fedavg(message: &Optimizer) -> Result<Sgd, OptimizerError> {
    let rate = message.get_learning_rate();
    settings::checked("learning_rate", rate, rate == 1.0, "1: the mean of models has no other")?;
    settings::unused(message, &["momentum", "weight_decay", "beta1", "beta2", "epsilon"])?;
    settings::no_nesterov(message, FEDAVG)?;
    Ok(Sgd::over_deltas(rate, 0.0, false))
}

/// Takes a learning rate above 0 and a momentum in (0, 1). DiLoCo always uses Nesterov momentum.
pub(super) fn with_momentum(message: &Optimizer) -> Result<Sgd, OptimizerError> {
    settings::unused(message, &["weight_decay", "beta1", "beta2", "epsilon"])?;
    let nesterov = message.get_algorithm() == DILOCO;
    if !nesterov {
        settings::no_nesterov(message, FEDAVGM)?;
    }
    Ok(Sgd::over_deltas(
        settings::learning_rate(message)?,
        settings::momentum_above_0(message)?,
        nesterov,
    ))
}
