//! Rounds each step of an optimizer to a grid, so that workers can get the next model as a short
//! patch (`Optimizer.update_bits`).
//!
//! For each block of [`ROUNDING_BLOCK_ELEMENTS`] of an F32 tensor, in f32, with `p` before the
//! optimizer's step, `s` after it, and the error `e` (initially +0):
//!
//! ```text
//! w := (s − p) + e
//! scale := 2^(⌊log₂ max|w|⌋ + 2 − bits), at least 2^−126
//! q := w / scale, rounded to the nearest integer, ties to even       |q| ≤ 2^(bits − 1)
//! next := p if q = 0, else p + q·scale
//! e := w − (next − p)
//! ```
//!
//! So the next step makes up for the error (error feedback: Seide et al., Interspeech 2014). The
//! state has `rounding_error/NAME`. F64 tensors and changes, such as the statistics of a batch norm,
//! are not rounded, and their errors stay the same.

use raftgrid_proto::limits::{UPDATE_BITS_MAX, UPDATE_BITS_MIN};
use raftgrid_proto::v1::Optimizer;

use crate::element::Element;
use crate::limits::ROUNDING_BLOCK_ELEMENTS;

use super::elementwise::{Elementwise, Slot};
use super::{OptimizerError, Visitor};

/// Prefix of state tensors with the rounding errors.
pub const ROUNDING_ERROR_PREFIX: &str = "rounding_error/";
/// 1.5 · 2^23. A sum with it has no fraction. `round_ties_even` is a slow call on some processors.
const NO_FRACTION: f32 = 12_582_912.0;

/// Returns the validated `update_bits`.
pub(crate) fn update_bits(message: &Optimizer) -> Result<u32, OptimizerError> {
    let bits = message.get_update_bits();
    if bits != 0 && !(UPDATE_BITS_MIN..=UPDATE_BITS_MAX).contains(&bits) {
        return Err(OptimizerError::Parameter { name: "update_bits", value: f64::from(bits), range: "0, or 4 to 8" });
    }
    Ok(bits)
}

/// Passes an algorithm on to `visitor`, with rounding unless `bits` is 0.
pub(crate) struct WithRounding<V> {
    pub bits: u32,
    pub visitor: V,
}

impl<V: Visitor> Visitor for WithRounding<V> {
    type Output = V::Output;

    fn visit<const N: usize>(self, algorithm: &impl Elementwise<N>) -> V::Output {
        let rounded = Rounded::<_, N> { algorithm, bits: self.bits };
        // Rust doesn't allow `N + 1` as a generic argument.
        match N {
            _ if self.bits == 0 => self.visitor.visit::<N>(algorithm),
            0 => self.visitor.visit::<1>(&rounded),
            1 => self.visitor.visit::<2>(&rounded),
            2 => self.visitor.visit::<3>(&rounded),
            _ => unreachable!("no algorithm has more than two slots"),
        }
    }
}

/// An algorithm with `N` slots, and one more for the error.
struct Rounded<'a, A, const N: usize> {
    algorithm: &'a A,
    bits: u32,
}

impl<A: Elementwise<N>, const N: usize, const M: usize> Elementwise<M> for Rounded<'_, A, N> {
    fn slots(&self) -> [Slot; M] {
        let own = self.algorithm.slots();
        let error = Slot { prefix: ROUNDING_ERROR_PREFIX, start: 0.0 };
        std::array::from_fn(|slot| own.get(slot).copied().unwrap_or(error))
    }

    fn counts_steps(&self) -> bool {
        self.algorithm.counts_steps()
    }

    fn rule<E: Element>(&self, step: u64) -> impl Fn(E, E, [E; M]) -> (E, [E; M]) {
        let rule = self.algorithm.rule::<E>(step);
        move |parameter: E, gradient: E, slots: [E; M]| {
            let (next, own) = rule(parameter, gradient, std::array::from_fn(|slot| slots[slot]));
            (next, std::array::from_fn(|slot| own.get(slot).copied().unwrap_or(slots[slot])))
        }
    }

    fn after_rule<E: Element>(&self, before: &[u8], after: &mut [u8], slots: [&mut [u8]; M]) {
        if E::BYTES == f32::BYTES {
            round(self.bits, before, after, slots.into_iter().next_back().expect("the last slot has the errors"));
        }
    }
}

/// Replaces the results of a step in `after` with rounded ones, and updates `errors`.
fn round(bits: u32, before: &[u8], after: &mut [u8], errors: &mut [u8]) {
    const BYTES: usize = ROUNDING_BLOCK_ELEMENTS * 4;
    let [mut old, mut next, mut rest] = [[0.0_f32; ROUNDING_BLOCK_ELEMENTS]; 3];
    for ((before, after), errors) in before.chunks(BYTES).zip(after.chunks_mut(BYTES)).zip(errors.chunks_mut(BYTES)) {
        let count = before.len() / 4;
        let (old, next, rest) = (&mut old[..count], &mut next[..count], &mut rest[..count]);
        f32::read(before, old);
        f32::read(after, next);
        f32::read(errors, rest);
        let mut largest = 0_u32;
        for ((old, next), wanted) in old.iter().zip(next.iter()).zip(rest.iter_mut()) {
            *wanted += *next - *old;
            largest = largest.max(wanted.abs().to_bits());
        }
        let scale = f32::from_bits((largest >> 23).saturating_sub(bits - 2).max(1) << 23);
        for ((old, next), wanted) in old.iter().zip(next.iter_mut()).zip(rest.iter_mut()) {
            let steps = (*wanted / scale + NO_FRACTION) - NO_FRACTION;
            *next = if steps == 0.0 { *old } else { *old + steps * scale };
            *wanted -= *next - *old;
        }
        f32::write(next, after);
        f32::write(rest, errors);
    }
}
