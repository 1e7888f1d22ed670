//! Adam (Kingma and Ba, "Adam: A Method for Stochastic Optimization", ICLR 2015, algorithm 1), in
//! the form of PyTorch's `Adam`.
//!
//! For each element, with parameter `p`, combined contribution `g`, moments `m` and `v` (initially
//! +0), and step number t (initially 1):
//!
//! ```text
//! g := g + λ·p                          weight_decay > 0 (L2 regularisation)
//! m := β₁·m + (1 − β₁)·g
//! v := β₂·v + (1 − β₂)·(g·g)
//! p := p − α·(m / (√v / s + ε))         α = η / (1 − β₁ᵗ),  s = √(1 − β₂ᵗ)
//! ```
//!
//! 1 − β, α and s are computed in f64, with powers by [`power`], and rounded once to the tensor's
//! dtype. β₁, β₂, ε and λ are also rounded once. All operations on elements are computed and
//! rounded in that dtype.
//!
//! AdamW (Loshchilov and Hutter, "Decoupled Weight Decay Regularization", ICLR 2019, algorithm 2)
//! begins with `p := p·(1 − η·λ)` instead of the first line, so the decay doesn't affect the
//! moments. 1 − η·λ is computed in f64 and rounded once. A schedule scales it, because it changes
//! η.
//!
//! The state has `first_moment/NAME`, `second_moment/NAME`, and `step` (F64), the number of
//! completed steps of each tensor. Only committed rounds with its gradient count, so t does not
//! depend on repeated aggregations.

use raftgrid_proto::v1::Optimizer;

use crate::element::Element;

use super::elementwise::{Elementwise, Slot};
use super::settings::{self, Moments, power};
use super::{FIRST_MOMENT_PREFIX, OptimizerError, SECOND_MOMENT_PREFIX};

/// Name in `Optimizer.algorithm`.
pub const ADAM: &str = "adam";
/// Name in `Optimizer.algorithm` with decoupled weight decay.
pub const ADAMW: &str = "adamw";

/// Validated hyper-parameters, in f64 as in the job.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Adam {
    pub(super) learning_rate: f64,
    moments: Moments,
    weight_decay: f64,
    decoupled: bool,
}

impl Adam {
    /// Validates the message: learning rate above 0, β₁ in [0, 1), β₂ in (0, 1), ε above 0, weight
    /// decay at least 0, no momentum.
    pub fn from_proto(message: &Optimizer) -> Result<Self, OptimizerError> {
        settings::unused(message, &["momentum"])?;
        let decoupled = message.get_algorithm() == ADAMW;
        settings::no_nesterov(message, if decoupled { ADAMW } else { ADAM })?;
        Ok(Self {
            decoupled,
            learning_rate: settings::learning_rate(message)?,
            moments: Moments::from_proto(message)?,
            weight_decay: settings::weight_decay(message)?,
        })
    }
}

impl Elementwise<2> for Adam {
    fn slots(&self) -> [Slot; 2] {
        [
            Slot { prefix: FIRST_MOMENT_PREFIX, start: 0.0 },
            Slot { prefix: SECOND_MOMENT_PREFIX, start: 0.0 },
        ]
    }

    fn counts_steps(&self) -> bool {
        true
    }

    fn rule<E: Element>(&self, step: u64) -> impl Fn(E, E, [E; 2]) -> (E, [E; 2]) {
        let Moments { beta1, beta2, epsilon } = self.moments;
        let decay1 = E::from_f64(beta1);
        let gain1 = E::from_f64(1.0 - beta1);
        let decay2 = E::from_f64(beta2);
        let gain2 = E::from_f64(1.0 - beta2);
        let rate = E::from_f64(self.learning_rate / (1.0 - power(beta1, step)));
        let correction = E::from_f64((1.0 - power(beta2, step)).sqrt());
        let epsilon = E::from_f64(epsilon);
        let decays = self.weight_decay != 0.0;
        let decoupled = self.decoupled;
        let decay = E::from_f64(self.weight_decay);
        let keep = E::from_f64(1.0 - self.learning_rate * self.weight_decay);
        move |parameter, gradient, [first, second]| {
            let parameter = if decays && decoupled { parameter * keep } else { parameter };
            let gradient =
                if decays && !decoupled { gradient + decay * parameter } else { gradient };
            let first = decay1 * first + gain1 * gradient;
            let second = decay2 * second + gain2 * (gradient * gradient);
            let root = second.sqrt() / correction + epsilon;
            (parameter - rate * (first / root), [first, second])
        }
    }
}
