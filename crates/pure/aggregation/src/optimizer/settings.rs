//! Validates the settings of an `Optimizer` message, and computes powers for bias corrections.

use raftgrid_proto::v1::Optimizer;

use super::OptimizerError;

/// Returns `value` if it is allowed and also finite in f32, because the model may have F32 tensors.
pub(crate) fn checked(
    name: &'static str,
    value: f64,
    allowed: bool,
    range: &'static str,
) -> Result<f64, OptimizerError> {
    // `allowed` is false for NaN, because NaN fails every comparison.
    if allowed && (value as f32).is_finite() {
        Ok(value)
    } else {
        Err(OptimizerError::Parameter { name, value, range })
    }
}

/// Returns the learning rate, which must be above 0.
pub(crate) fn learning_rate(message: &Optimizer) -> Result<f64, OptimizerError> {
    let rate = message.get_learning_rate();
    checked("learning_rate", rate, rate > 0.0, "above 0 and finite")
}

/// Returns the weight decay, which must be at least 0.
pub(crate) fn weight_decay(message: &Optimizer) -> Result<f64, OptimizerError> {
    let decay = message.get_weight_decay();
    checked("weight_decay", decay, decay >= 0.0, "at least 0 and finite")
}

/// Returns the momentum, which must be above 0. For algorithms that require one.
pub(crate) fn momentum_above_0(message: &Optimizer) -> Result<f64, OptimizerError> {
    let momentum = message.get_momentum();
    checked("momentum", momentum, momentum > 0.0 && momentum < 1.0, "above 0 and below 1")
}

/// Checks that the named settings are 0. The algorithm does not support them; a value set by
/// mistake would be hashed but not used.
pub(crate) fn unused(message: &Optimizer, names: &[&'static str]) -> Result<(), OptimizerError> {
    for name in names {
        let value = match *name {
            "momentum" => message.get_momentum(),
            "weight_decay" => message.get_weight_decay(),
            "beta1" => message.get_beta1(),
            "beta2" => message.get_beta2(),
            "epsilon" => message.get_epsilon(),
            other => unreachable!("{other} is not a setting"),
        };
        checked(name, value, value == 0.0, "0: the algorithm does not have it")?;
    }
    Ok(())
}

/// Checks that `nesterov` is not set.
pub(crate) fn no_nesterov(
    message: &Optimizer,
    algorithm: &'static str,
) -> Result<(), OptimizerError> {
    if message.get_nesterov() {
        return Err(OptimizerError::NesterovUnused(algorithm));
    }
    Ok(())
}

/// The common settings of Adam and its variants, in f64 as in the job.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Moments {
    /// Decay of the first moment, in [0, 1).
    pub beta1: f64,
    /// Decay of the second moment, in (0, 1).
    pub beta2: f64,
    /// Added to the root of the second moment. Above 0, also in f32.
    pub epsilon: f64,
}

impl Moments {
    /// Validates β₁, β₂ and ε. A decay that rounds to 1 in f32 is refused, because that moment
    /// would never change.
    pub(crate) fn from_proto(message: &Optimizer) -> Result<Self, OptimizerError> {
        let beta1 = message.get_beta1();
        let beta2 = message.get_beta2();
        let epsilon = message.get_epsilon();
        let below_1 = |value: f64| (value as f32) < 1.0;
        Ok(Self {
            beta1: checked("beta1", beta1, beta1 >= 0.0 && below_1(beta1), "from 0 to below 1")?,
            beta2: checked("beta2", beta2, beta2 > 0.0 && below_1(beta2), "above 0 and below 1")?,
            epsilon: checked("epsilon", epsilon, (epsilon as f32) > 0.0, "above 0 and finite")?,
        })
    }
}

/// Returns `base` to the power of `exponent` in f64, by squaring, from the lowest bit of the
/// exponent: `result := 1;  for each bit: if it is set, result := result·base;  base := base·base`.
/// Only products are used, each rounded separately, so every machine and NumPy compute the same
/// bits. Library `pow` functions do not guarantee that.
pub fn power(base: f64, exponent: u64) -> f64 {
    let mut result = 1.0_f64;
    let mut base = base;
    let mut rest = exponent;
    while rest > 0 {
        if rest & 1 == 1 {
            result *= base;
        }
        base *= base;
        rest >>= 1;
    }
    result
}
