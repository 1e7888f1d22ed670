//! FedAdam (Reddi et al., "Adaptive Federated Optimization", ICLR 2021, algorithm 2).
//!
//! Trainers send `delta = model − own model`. The paper's Δ has the opposite sign, hence the minus
//! below. With Δ the combined delta, and moments `m` (initially +0) and `v` (initially τ², the
//! minimum that the paper requires):
//!
//! ```text
//! m := β₁·m + (1 − β₁)·Δ
//! v := β₂·v + (1 − β₂)·(Δ·Δ)
//! p := p − η·(m / (√v + τ))
//! ```
//!
//! There is no bias correction, as in the paper. τ is `Optimizer.epsilon`, the adaptivity. The
//! paper uses 1e-3; Adam's usual 1e-8 would be far too small. τ² and 1 − β are computed in f64 and
//! rounded once to the tensor's dtype, as are β₁, β₂, η and τ. The state has `first_moment/NAME`
//! and `second_moment/NAME`.

use raftgrid_proto::v1::Optimizer;

use crate::element::Element;

use super::elementwise::{Elementwise, Slot};
use super::settings::{self, Moments};
use super::{FIRST_MOMENT_PREFIX, OptimizerError, SECOND_MOMENT_PREFIX};

/// Name of this algorithm in `Optimizer.algorithm`.
pub const FEDADAM: &str = "fedadam";

/// Validated hyper-parameters, in f64 as in the job.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct FedAdam {
    pub(super) learning_rate: f64,
    moments: Moments,
}

impl FedAdam {
    /// Validates the message: learning rate above 0, β₁ in [0, 1), β₂ in (0, 1), ε above 0, no
    /// weight decay, no momentum.
    pub fn from_proto(message: &Optimizer) -> Result<Self, OptimizerError> {
        settings::unused(message, &["momentum", "weight_decay"])?;
        settings::no_nesterov(message, FEDADAM)?;
        Ok(Self {
            learning_rate: settings::learning_rate(message)?,
            moments: Moments::from_proto(message)?,
        })
    }
}

impl Elementwise<2> for FedAdam {
    fn slots(&self) -> [Slot; 2] {
        [
            Slot { prefix: FIRST_MOMENT_PREFIX, start: 0.0 },
            Slot {
                prefix: SECOND_MOMENT_PREFIX,
                start: self.moments.epsilon * self.moments.epsilon,
            },
        ]
    }

    fn counts_steps(&self) -> bool {
        false
    }

    fn rule<E: Element>(&self, _step: u64) -> impl Fn(E, E, [E; 2]) -> (E, [E; 2]) {
        let Moments { beta1, beta2, epsilon } = self.moments;
        let decay1 = E::from_f64(beta1);
        let gain1 = E::from_f64(1.0 - beta1);
        let decay2 = E::from_f64(beta2);
        let gain2 = E::from_f64(1.0 - beta2);
        let rate = E::from_f64(self.learning_rate);
        let adaptivity = E::from_f64(epsilon);
        move |parameter, delta, [first, second]| {
            let first = decay1 * first + gain1 * delta;
            let second = decay2 * second + gain2 * (delta * delta);
            (parameter - rate * (first / (second.sqrt() + adaptivity)), [first, second])
        }
    }
}
