//! The outer optimizer of DiLoCo: Nesterov momentum over the mean deltas of many local steps
//! (Douillard et al., "DiLoCo: Distributed Low-Communication Training of Language Models", 2023,
//! algorithm 1; the authors use η = 0.7 and μ = 0.9).
//!
//! Trainers send `delta = model − own model`, which is the outer gradient of the paper. With Δ the
//! weighted mean delta and velocity `v` (initially +0):
//!
//! ```text
//! v := μ·v + Δ
//! p := p − η·(Δ + μ·v)
//! ```
//!
//! The state has `momentum/NAME`.

use raftgrid_proto::v1::Optimizer;

use super::sgd::Sgd;
use super::{settings, OptimizerError};

/// Name of this algorithm in `Optimizer.algorithm`.
pub const DILOCO: &str = "diloco";

/// Validates the message: learning rate above 0, momentum in (0, 1), no other settings.
/// `nesterov` may be set or not; the algorithm always uses it.
pub(super) fn sgd(message: &Optimizer) -> Result<Sgd, OptimizerError> {
    settings::unused(message, &["weight_decay", "beta1", "beta2", "epsilon"])?;
    let (rate, momentum) = (settings::learning_rate(message)?, settings::momentum_above_0(message)?);
    Ok(Sgd::over_deltas(rate, momentum, true))
}
