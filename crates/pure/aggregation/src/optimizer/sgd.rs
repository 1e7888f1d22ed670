//! SGD with optional momentum, Nesterov momentum and weight decay.
//!
//! For each element, with parameter `p`, mean gradient `g` and velocity `v`. This is the definition
//! of PyTorch's `SGD` with dampening 0 (Sutskever et al., "On the importance of initialization and
//! momentum in deep learning", ICML 2013):
//!
//! ```text
//! d := g                          weight_decay = 0
//! d := g + λ·p                    else
//! u := d                          momentum = 0
//! v := μ·v + d;  u := v           momentum > 0           (v starts at +0)
//! v := μ·v + d;  u := d + μ·v     momentum > 0, Nesterov
//! p := p − η·u
//! ```
//!
//! η, μ and λ are rounded once from f64 to the tensor's dtype. Every operation is computed and
//! rounded separately in that dtype. With momentum, the state has the velocity of tensor `x` as
//! `momentum/x`; without momentum, it has no tensors.

use raftgrid_proto::v1::Optimizer;

use crate::element::Element;

use super::elementwise::{Elementwise, Slot};
use super::{OptimizerError, Visitor, settings};

/// Name of this algorithm in `Optimizer.algorithm`.
pub const SGD: &str = "sgd";
/// Prefix of state tensors with velocities.
pub const MOMENTUM_PREFIX: &str = "momentum/";

/// Validated hyper-parameters, in f64 as in the job.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Sgd {
    pub(super) learning_rate: f64,
    momentum: f64,
    nesterov: bool,
    weight_decay: f64,
}

impl Sgd {
    /// Validates the message: learning rate above 0, momentum in [0, 1), weight decay at least 0,
    /// all finite also in f32.
    pub fn from_proto(message: &Optimizer) -> Result<Self, OptimizerError> {
        let momentum = message.get_momentum();
        let sgd = Self {
            learning_rate: settings::learning_rate(message)?,
            momentum: settings::checked(
                "momentum",
                momentum,
                (0.0..1.0).contains(&momentum),
                "from 0 to below 1",
            )?,
            nesterov: message.get_nesterov(),
            weight_decay: settings::weight_decay(message)?,
        };
        if sgd.nesterov && sgd.momentum == 0.0 {
            return Err(OptimizerError::Nesterov);
        }
        Ok(sgd)
    }

    /// For algorithms that are SGD over deltas. They validate the settings themselves.
    pub(super) fn over_deltas(learning_rate: f64, momentum: f64, nesterov: bool) -> Self {
        Self { learning_rate, momentum, nesterov, weight_decay: 0.0 }
    }

    /// See [`super::ServerOptimizer::visit`].
    pub(super) fn visit<V: Visitor>(&self, visit: V) -> V::Output {
        if self.momentum == 0.0 {
            visit.visit(&Plain(*self))
        } else {
            visit.visit(&WithVelocity(*self))
        }
    }

    /// Returns the function that computes `d` of the module documentation.
    fn direction<E: Element>(&self) -> impl Fn(E, E) -> E {
        let decays = self.weight_decay != 0.0;
        let decay = E::from_f64(self.weight_decay);
        move |parameter, gradient| if decays { gradient + decay * parameter } else { gradient }
    }
}

/// SGD without momentum, which has no state.
#[derive(Clone, Copy)]
struct Plain(Sgd);

impl Elementwise<0> for Plain {
    fn slots(&self) -> [Slot; 0] {
        []
    }

    fn counts_steps(&self) -> bool {
        false
    }

    fn rule<E: Element>(&self, _step: u64) -> impl Fn(E, E, [E; 0]) -> (E, [E; 0]) {
        let rate = E::from_f64(self.0.learning_rate);
        let direction = self.0.direction::<E>();
        move |parameter, gradient, []| (parameter - rate * direction(parameter, gradient), [])
    }
}

/// SGD with momentum.
#[derive(Clone, Copy)]
struct WithVelocity(Sgd);

impl Elementwise<1> for WithVelocity {
    fn slots(&self) -> [Slot; 1] {
        [Slot { prefix: MOMENTUM_PREFIX, start: 0.0 }]
    }

    fn counts_steps(&self) -> bool {
        false
    }

    fn rule<E: Element>(&self, _step: u64) -> impl Fn(E, E, [E; 1]) -> (E, [E; 1]) {
        let rate = E::from_f64(self.0.learning_rate);
        let momentum = E::from_f64(self.0.momentum);
        let nesterov = self.0.nesterov;
        let direction = self.0.direction::<E>();
        move |parameter, gradient, [before]| {
            let direction = direction(parameter, gradient);
            let velocity = momentum * before + direction;
            let update = if nesterov { direction + momentum * velocity } else { velocity };
            (parameter - rate * update, [velocity])
        }
    }
}
