//! Applies updates to a model and its optimizer state, one slice at a time.
//!
//! The optimizer computes each element separately. So slices can be applied in any order and on any
//! thread, and the bytes equal those of [`crate::aggregate()`].

use std::collections::BTreeMap;
use std::sync::Arc;

use raftgrid_proto::v1::Slice;

use super::gradient::SlicedGradient;
use super::pieces::parse;
use super::slicing::Slicing;
use crate::contribution::Contribution;
use crate::dtype::Dtype;
use crate::encoding::Values;
use crate::optimizer::elementwise::{Elementwise, Slot, Steps, step_tensor};
use crate::optimizer::{OptimizerError, STEP_NAME, ServerOptimizer, Visitor};
use crate::placed::{check_window_finite, read_model};
use crate::source::{Sink, Source, SourceError};
use crate::tensor_file::{Layout, PlacedTensorFile, TensorSpec};
use crate::train_error::TrainError;
use crate::validation::{ValidationError, ValidationLimits};
use crate::window::{Window, read_concatenated, write_ranges};

/// The files before the first update.
#[derive(Clone, Copy)]
pub struct Inputs<'a> {
    pub model: &'a dyn Source,
    /// `None` before the job's first round.
    pub state: Option<&'a dyn Source>,
}

/// Receives the results as canonical files.
pub struct Outputs<'a> {
    /// Its bytes come in order if the slices do.
    pub model: &'a mut dyn Sink,
    /// Only a header if the optimizer has no state. It may be the file of the input, if that is
    /// canonical.
    pub state: &'a mut dyn Sink,
}

/// Computes the next model and state from the file of one update. After an error, the outputs must
/// be discarded.
pub fn apply_update(
    inputs: Inputs<'_>,
    update: &dyn Source,
    optimizer: &ServerOptimizer,
    mut outputs: Outputs<'_>,
) -> Result<(), TrainError> {
    let plan = ApplyPlan::new(inputs, optimizer)?;
    let slices = plan.open_update(update)?;
    plan.begin(&mut outputs)?;
    (0..plan.slicing.count()).try_for_each(|index| {
        let slice = slices.read(index, update)?;
        plan.apply(index, inputs, &[(optimizer, &slice)], &mut outputs)
    })
}

/// Where the tensors of a model and of its state are in their files.
#[derive(Debug)]
struct Offsets {
    model: Vec<u64>,
    /// For each slot, and then for each tensor of the model. Empty if there is no state.
    slots: Vec<Vec<u64>>,
    /// Of the step numbers, if the state has them.
    steps: Option<u64>,
}

/// A canonical file without its data.
#[derive(Debug)]
struct Head {
    header: Vec<u8>,
    total_bytes: u64,
    /// The offset of each tensor.
    starts: Vec<u64>,
}

impl Head {
    fn new(layout: &Layout, header: Vec<u8>) -> Self {
        let mut total_bytes = header.len() as u64;
        let mut starts = Vec::new();
        for spec in layout.tensors() {
            starts.push(total_bytes);
            total_bytes += spec.bytes() as u64;
        }
        Self { header, total_bytes, starts }
    }

    fn write(&self, sink: &mut dyn Sink) -> Result<(), SourceError> {
        sink.begin(self.total_bytes)?;
        sink.write_at(0, &self.header)
    }
}

/// All that the slices of one pass over a model share. It has read only the headers of its inputs.
pub struct ApplyPlan {
    slicing: Arc<Slicing>,
    slots: Vec<Slot>,
    steps: Steps,
    before: Offsets,
    after: Offsets,
    model_head: Head,
    state_head: Head,
}

impl ApplyPlan {
    /// Fails unless the inputs are a model, and a state of this optimizer for it.
    pub fn new(inputs: Inputs<'_>, optimizer: &ServerOptimizer) -> Result<Self, TrainError> {
        let limits = ValidationLimits::default();
        let model = read_model(inputs.model, &limits).map_err(TrainError::Model)?;
        let layout = &model.layout;
        let slots = optimizer.visit(SlotsOf);
        let state_layout = optimizer.state_layout(layout).map_err(OptimizerError::from)?;
        let model_header = layout.header(model.metadata.as_deref());
        let model_head = Head::new(layout, model_header.map_err(OptimizerError::from)?);
        let state_header = state_layout.header(None);
        let state_head = Head::new(&state_layout, state_header.map_err(OptimizerError::from)?);

        let offsets = |model_starts: &[u64], state_starts: &[u64]| {
            Offsets::new((layout, model_starts), &slots, (&state_layout, state_starts))
        };
        let after = offsets(&model_head.starts, &state_head.starts);
        let before = match inputs.state {
            Some(state) => offsets(&model.starts, &state_starts(state, &state_layout)?),
            None => Offsets { model: model.starts.clone(), slots: Vec::new(), steps: None },
        };
        let steps = read_steps(layout, inputs.state.zip(before.steps))?;
        let slicing = Arc::new(Slicing::new(model.layout));
        Ok(Self { slicing, slots, steps, before, after, model_head, state_head })
    }

    pub fn slicing(&self) -> &Arc<Slicing> {
        &self.slicing
    }

    /// Returns the sizes of the resulting model and state, in bytes.
    pub fn output_bytes(&self) -> (u64, u64) {
        (self.model_head.total_bytes, self.state_head.total_bytes)
    }

    /// Finds the slices in the file of an update. Fails unless it fits the model.
    pub fn open_update(&self, update: &dyn Source) -> Result<SlicedGradient, TrainError> {
        SlicedGradient::open(self.slicing.clone(), update, &ValidationLimits::default())
            .map_err(TrainError::Update)
    }

    /// Writes all that belongs to no slice. Call it once, before `apply`.
    pub fn begin(&self, outputs: &mut Outputs<'_>) -> Result<(), TrainError> {
        self.model_head.write(outputs.model)?;
        self.state_head.write(outputs.state)?;
        let tensors = self.slicing.model().tensors().iter().enumerate();
        for (tensor, _) in tensors.filter(|(_, spec)| spec.elements() == 0) {
            self.write_steps(tensor, self.steps.completed(tensor), outputs.state)?;
        }
        Ok(())
    }

    /// Reads one slice of the inputs, applies that slice of each update in turn, and writes the
    /// results. The optimizers may differ from the plan's only in their numbers. Panics unless the
    /// model has this slice.
    pub fn apply(
        &self,
        index: usize,
        inputs: Inputs<'_>,
        updates: &[(&ServerOptimizer, &Slice)],
        outputs: &mut Outputs<'_>,
    ) -> Result<(), TrainError> {
        let window = self.slicing.window(index);
        let mut values = self.read(&window, inputs)?;
        check_finite(&window, &values.model).map_err(TrainError::Model)?;
        for (optimizer, slice) in updates {
            let update = &parse(&window.layout, slice).map_err(SourceError::new)?;
            optimizer.visit(Step { update, values: &mut values })?;
            check_next("model", "", &window, &values.model)?;
            for (slot, data) in self.slots.iter().zip(&values.slots) {
                check_next("state", slot.prefix, &window, data)?;
            }
        }
        Ok(self.write(&window, &values, outputs)?)
    }

    fn read(&self, window: &Window, inputs: Inputs<'_>) -> Result<SliceValues, SourceError> {
        let read = |source: &dyn Source, starts: &[u64]| {
            let mut data = vec![0; window.layout.data_bytes()];
            read_concatenated(source, places(window, starts), &mut data).map(|()| data)
        };
        let slots = match inputs.state {
            Some(state) => {
                let slots = self.before.slots.iter().map(|starts| read(state, starts));
                slots.collect::<Result<_, _>>()?
            }
            None => self.slots.iter().map(|slot| initial_values(slot, &window.layout)).collect(),
        };
        let steps = window.pieces.iter().map(|piece| self.steps.completed(piece.tensor)).collect();
        Ok(SliceValues { model: read(inputs.model, &self.before.model)?, slots, steps })
    }

    fn write(
        &self,
        window: &Window,
        values: &SliceValues,
        outputs: &mut Outputs<'_>,
    ) -> Result<(), SourceError> {
        write_ranges(outputs.model, places(window, &self.after.model), &values.model)?;
        for (piece, steps) in window.pieces.iter().zip(&values.steps) {
            if piece.elements.start == 0 {
                self.write_steps(piece.tensor, *steps, outputs.state)?;
            }
        }
        for (starts, data) in self.after.slots.iter().zip(&values.slots) {
            write_ranges(outputs.state, places(window, starts), data)?;
        }
        Ok(())
    }

    fn write_steps(
        &self,
        tensor: usize,
        steps: u64,
        state: &mut dyn Sink,
    ) -> Result<(), SourceError> {
        let Some(start) = self.after.steps else { return Ok(()) };
        let offset = start + (tensor * size_of::<f64>()) as u64;
        state.write_at(offset, &(steps as f64).to_le_bytes())
    }
}

impl Offsets {
    /// Each layout comes with the offsets of its tensors. The state must have these slots.
    fn new(model: (&Layout, &[u64]), slots: &[Slot], state: (&Layout, &[u64])) -> Self {
        let (model_layout, model_starts) = model;
        let (state_layout, state_starts) = state;
        let names = state_layout.tensors().iter().map(|spec| spec.name.as_str());
        let by_name: BTreeMap<&str, u64> = names.zip(state_starts.iter().copied()).collect();
        let starts_of = |slot: &Slot| {
            let start = |spec: &TensorSpec| by_name[&*format!("{}{}", slot.prefix, spec.name)];
            model_layout.tensors().iter().map(start).collect()
        };
        Self {
            model: model_starts.to_vec(),
            slots: slots.iter().map(starts_of).collect(),
            steps: by_name.get(STEP_NAME).copied(),
        }
    }
}

/// Returns the offsets of a state's tensors. Fails unless it has this layout.
fn state_starts(state: &dyn Source, layout: &Layout) -> Result<Vec<u64>, TrainError> {
    let found = PlacedTensorFile::read(state).map_err(TrainError::State)?;
    if found.layout == *layout { Ok(found.starts) } else { Err(OptimizerError::State.into()) }
}

/// `place` is the state and the offset of its step numbers, if it has them.
fn read_steps(model: &Layout, place: Option<(&dyn Source, u64)>) -> Result<Steps, TrainError> {
    let Some((state, start)) = place else { return Ok(Steps::read(model, None)?) };
    let mut data = vec![0; model.tensors().len() * size_of::<f64>()];
    state.read_at(start, &mut data)?;
    Ok(Steps::read(model, Some(&data))?)
}

/// One slice of a model and of its state. Each buffer has the pieces one after the other.
struct SliceValues {
    model: Vec<u8>,
    slots: Vec<Vec<u8>>,
    /// For each piece: the steps that its tensor has completed.
    steps: Vec<u64>,
}

fn initial_values(slot: &Slot, pieces: &Layout) -> Vec<u8> {
    let mut data = Vec::new();
    for spec in pieces.tensors() {
        let start = data.len();
        data.resize(start + spec.bytes(), 0);
        slot.fill(spec.dtype, &mut data[start..]);
    }
    data
}

struct SlotsOf;

impl Visitor for SlotsOf {
    type Output = Vec<Slot>;

    fn visit<const N: usize>(self, algorithm: &impl Elementwise<N>) -> Vec<Slot> {
        algorithm.slots().to_vec()
    }
}

/// One step of an optimizer for one slice, in place.
struct Step<'a> {
    update: &'a Contribution<'a>,
    values: &'a mut SliceValues,
}

impl Visitor for Step<'_> {
    type Output = Result<(), OptimizerError>;

    fn visit<const N: usize>(self, algorithm: &impl Elementwise<N>) -> Self::Output {
        let SliceValues { model, slots, steps } = self.values;
        let slots: &mut [Vec<u8>; N] =
            slots.as_mut_slice().try_into().map_err(|_| OptimizerError::State)?;
        let pieces = self.update.layout();
        let decoded = self.update.decoded();
        let mut at = 0;
        for (piece, (spec, gradient)) in pieces.split(&decoded).enumerate() {
            let place = at..at + spec.bytes();
            at = place.end;
            let has_gradient = !self.update.changes()[piece];
            steps[piece] += u64::from(has_gradient);
            let step = has_gradient.then_some(steps[piece]);
            let slots = slots.each_mut().map(|slot| &mut slot[place.clone()]);
            step_tensor(algorithm, spec.dtype, step, gradient, &mut model[place], slots);
        }
        Ok(())
    }
}

/// Returns (offset, length) of each piece of the window in a file. `starts` has the offset of each
/// tensor of the model.
fn places(window: &Window, starts: &[u64]) -> impl Iterator<Item = (u64, usize)> {
    window.pieces.iter().zip(window.layout.tensors()).map(|(piece, spec)| {
        let before = piece.elements.start * spec.dtype.bytes();
        (starts[piece.tensor] + before as u64, spec.bytes())
    })
}

fn check_finite(window: &Window, data: &[u8]) -> Result<(), ValidationError> {
    let values = window.layout.split(data).map(|(spec, data)| match spec.dtype {
        Dtype::F32 => Values::F32(data),
        Dtype::F64 => Values::F64(data),
    });
    let changes = vec![false; window.pieces.len()];
    let all = Contribution::from_window(window.layout.clone(), values.collect(), changes);
    check_window_finite(window, &all)
}

/// Checks that the results of a step are finite. The error has `prefix` before the tensor's name.
fn check_next(
    what: &'static str,
    prefix: &str,
    window: &Window,
    data: &[u8],
) -> Result<(), TrainError> {
    check_finite(window, data).map_err(|cause| TrainError::NotFinite {
        what,
        cause: match cause {
            ValidationError::NotFinite { tensor, element, value } => {
                ValidationError::NotFinite { tensor: format!("{prefix}{tensor}"), element, value }
            }
            other => other,
        },
    })
}
