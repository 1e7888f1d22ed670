//! The common part of all optimizers: reads model, combined contribution and state, and writes the
//! next model and state.
//!
//! An algorithm defines the state tensors that it needs for each model tensor (for example, a
//! velocity or two moments), and the update of a single element. Elements and tensors are
//! independent of each other.

use std::collections::BTreeMap;

use crate::dtype::Dtype;
use crate::element::{Element, for_blocks};
use crate::limits::BLOCK_ELEMENTS;
use crate::mean::Mean;
use crate::tensor_file::{Layout, TensorFile, TensorSpec, f64s};
use crate::tensor_file_error::TensorFileError;

use super::{OptimizerError, STEP_NAME, StepOutput};

/// First number that is too large for a step. f64 represents all smaller integers exactly.
const STEPS_END: f64 = 9_007_199_254_740_992.0;

/// A kind of state tensor. There is one for each tensor of the model, with the same dtype and
/// shape.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) struct Slot {
    /// Prefix for the names of these tensors.
    pub prefix: &'static str,
    /// Initial value of every element, rounded to the tensor's dtype.
    pub start: f64,
}

impl Slot {
    /// Gives elements their initial value.
    pub(crate) fn fill(&self, dtype: Dtype, data: &mut [u8]) {
        match dtype {
            Dtype::F32 => data.as_chunks_mut().0.fill((self.start as f32).to_le_bytes()),
            Dtype::F64 => data.as_chunks_mut().0.fill(self.start.to_le_bytes()),
        }
    }
}

/// An algorithm with `N` state tensors for each model tensor.
pub(crate) trait Elementwise<const N: usize>: Copy {
    /// Returns the slots. No prefix may be the beginning of another.
    fn slots(&self) -> [Slot; N];
    /// Returns whether the state contains the number of completed steps of each tensor.
    fn counts_steps(&self) -> bool;
    /// Returns the update of one element in step `step` (initially 1). It maps (parameter, combined
    /// contribution, slots) to (parameter, slots).
    fn rule<E: Element>(&self, step: u64) -> impl Fn(E, E, [E; N]) -> (E, [E; N]);
}

/// Returns the layout of the state: the slots of each tensor, and the step numbers if the algorithm
/// needs them.
pub(crate) fn state_layout<const N: usize>(
    algorithm: &impl Elementwise<N>,
    model: &Layout,
) -> Result<Layout, TensorFileError> {
    let mut tensors = Vec::with_capacity(model.tensors().len() * N + 1);
    for slot in algorithm.slots() {
        tensors.extend(model.tensors().iter().map(|spec| TensorSpec {
            name: format!("{}{}", slot.prefix, spec.name),
            dtype: spec.dtype,
            shape: spec.shape.clone(),
        }));
    }
    if algorithm.counts_steps() {
        tensors.push(TensorSpec {
            name: STEP_NAME.to_owned(),
            dtype: Dtype::F64,
            shape: vec![model.tensors().len()],
        });
    }
    Layout::new(tensors)
}

/// Runs one step for all tensors. Fails if the state has another layout or an invalid step number.
pub(crate) fn step<const N: usize>(
    algorithm: &impl Elementwise<N>,
    model: &TensorFile<'_>,
    combined: &Mean,
    state: Option<&TensorFile<'_>>,
) -> Result<StepOutput, OptimizerError> {
    let state_layout = state_layout(algorithm, model.layout())?;
    if state.is_some_and(|state| *state.layout() != state_layout) {
        return Err(OptimizerError::State);
    }
    let before: BTreeMap<&str, &[u8]> = state
        .iter()
        .flat_map(|state| state.tensors())
        .map(|(spec, data)| (spec.name.as_str(), data))
        .collect();
    let mut steps = Steps::read(model.layout(), before.get(STEP_NAME).copied())?;
    let (mut model_file, model_start) = model.layout().blank(model.metadata.as_deref())?;
    let (mut state_file, state_start) = state_layout.blank(None)?;
    {
        let mut after = places(&state_layout, &mut state_file[state_start..]);
        let mut rest = &mut model_file[model_start..];
        let gradients = model.layout().split(&combined.data).zip(&combined.changes);
        for (tensor, ((spec, data), ((_, gradient), is_change))) in
            model.tensors().zip(gradients).enumerate()
        {
            let (parameters, tail) = rest.split_at_mut(data.len());
            rest = tail;
            let names = algorithm.slots().map(|slot| format!("{}{}", slot.prefix, spec.name));
            let mut slots =
                names.each_ref().map(|name| after.remove(name).expect("the layout has every slot"));
            parameters.copy_from_slice(data);
            for ((slot, name), values) in algorithm.slots().iter().zip(&names).zip(&mut slots) {
                match before.get(name.as_str()) {
                    Some(stored) => values.copy_from_slice(stored),
                    None => slot.fill(spec.dtype, values),
                }
            }
            let step = (!is_change).then(|| steps.next_of(tensor, spec));
            step_tensor(algorithm, spec.dtype, step, gradient, parameters, slots);
        }
        if let Some(place) = after.remove(STEP_NAME) {
            place.copy_from_slice(&steps.to_bytes());
        }
        assert!(after.is_empty(), "every tensor of the state was written");
    }
    Ok(StepOutput { model: model_file, state: state_file })
}

/// Returns the part of `data` for each tensor.
fn places<'a>(layout: &Layout, data: &'a mut [u8]) -> BTreeMap<String, &'a mut [u8]> {
    let mut rest = data;
    let mut places = BTreeMap::new();
    for spec in layout.tensors() {
        let (place, tail) = std::mem::take(&mut rest).split_at_mut(spec.bytes());
        rest = tail;
        places.insert(spec.name.clone(), place);
    }
    places
}

/// The completed steps of each tensor. As in PyTorch, a round without its gradient doesn't count.
pub(crate) struct Steps {
    before: Vec<u64>,
    after: Vec<u64>,
}

impl Steps {
    /// Reads the data of [`STEP_NAME`], if the state has it. Fails unless all are integers in
    /// range.
    pub(crate) fn read(model: &Layout, data: Option<&[u8]>) -> Result<Self, OptimizerError> {
        let whole = |steps: f64| {
            (steps >= 0.0 && steps.fract() == 0.0 && steps + 1.0 < STEPS_END)
                .then_some(steps as u64)
        };
        let before = data
            .map_or(Some(vec![0; model.tensors().len()]), |data| f64s(data).map(whole).collect());
        before.map(|before| Self { after: before.clone(), before }).ok_or(OptimizerError::State)
    }

    /// Returns the steps that a tensor had completed when this was read.
    pub(crate) fn completed(&self, tensor: usize) -> u64 {
        self.before[tensor]
    }

    /// Counts one step, unless the tensor is empty. Returns the number of the step, from 1.
    fn next_of(&mut self, tensor: usize, spec: &TensorSpec) -> u64 {
        self.after[tensor] = self.before[tensor] + u64::from(spec.elements() > 0);
        self.before[tensor] + 1
    }

    fn to_bytes(&self) -> Vec<u8> {
        self.after.iter().flat_map(|steps| (*steps as f64).to_le_bytes()).collect()
    }
}

/// Updates one tensor in place, or a part of it. Without a step, `gradient` is a change: it is
/// subtracted, and the slots stay the same.
pub(crate) fn step_tensor<const N: usize>(
    algorithm: &impl Elementwise<N>,
    dtype: Dtype,
    step: Option<u64>,
    gradient: &[u8],
    data: &mut [u8],
    slots: [&mut [u8]; N],
) {
    fn subtract<E: Element, const N: usize>(parameter: E, change: E, slots: [E; N]) -> (E, [E; N]) {
        (parameter - change, slots)
    }
    match (dtype, step) {
        (Dtype::F32, Some(step)) => update(algorithm.rule::<f32>(step), gradient, data, slots),
        (Dtype::F64, Some(step)) => update(algorithm.rule::<f64>(step), gradient, data, slots),
        (Dtype::F32, None) => update(subtract::<f32, N>, gradient, data, slots),
        (Dtype::F64, None) => update(subtract::<f64, N>, gradient, data, slots),
    }
}

/// Applies a rule to all elements, block by block.
fn update<E: Element, const N: usize>(
    rule: impl Fn(E, E, [E; N]) -> (E, [E; N]),
    gradient: &[u8],
    data: &mut [u8],
    slots: [&mut [u8]; N],
) {
    let mut p = [E::ZERO; BLOCK_ELEMENTS];
    let mut g = [E::ZERO; BLOCK_ELEMENTS];
    let mut s = [[E::ZERO; BLOCK_ELEMENTS]; N];
    for_blocks(data.len() / E::BYTES, |elements| {
        let count = elements.len();
        let bytes = elements.start * E::BYTES..elements.end * E::BYTES;
        E::read(&data[bytes.clone()], &mut p[..count]);
        E::read(&gradient[bytes.clone()], &mut g[..count]);
        for slot in 0..N {
            E::read(&slots[slot][bytes.clone()], &mut s[slot][..count]);
        }
        // Always process the whole block, whatever `count` is. The compiler vectorises loops of
        // fixed length over arrays.
        for i in 0..BLOCK_ELEMENTS {
            let (parameter, after) = rule(p[i], g[i], std::array::from_fn(|slot| s[slot][i]));
            p[i] = parameter;
            for slot in 0..N {
                s[slot][i] = after[slot];
            }
        }
        E::write(&p[..count], &mut data[bytes.clone()]);
        for slot in 0..N {
            E::write(&s[slot][..count], &mut slots[slot][bytes.clone()]);
        }
    });
}
