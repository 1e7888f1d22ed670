//! Applies the optimizer to files that are read and written one window at a time. The memory is
//! that of a few windows, whatever the size of the model.
//!
//! The optimizer computes each element separately, so the choice of windows can't affect the
//! result. The bytes equal those of [`crate::aggregate()`].

use raftgrid_proto::limits::MODEL_BYTES_MAX;

use crate::contribution::Contribution;
use crate::dtype::Dtype;
use crate::encoding::Values;
use crate::limits::APPLY_WINDOW_ELEMENTS;
use crate::mean::Mean;
use crate::optimizer::elementwise::{Elementwise, Steps, state_layout, step_tensor};
use crate::optimizer::{OptimizerError, STEP_NAME, ServerOptimizer, Visitor};
use crate::placed::{PlacedContribution, check_window_finite, read_model};
use crate::source::{Sink, Source};
use crate::tensor_file::{Layout, PlacedTensorFile, TensorSpec};
use crate::train_error::TrainError;
use crate::update;
use crate::validation::{ValidationError, ValidationLimits};
use crate::window::{Window, Windows, read_ranges, write_ranges};

/// Receives the results as canonical files.
pub struct Outputs<'a> {
    /// Model r + 1, written in order.
    pub model: &'a mut dyn Sink,
    /// State r + 1. Only a header without tensors if the optimizer has no state.
    pub state: &'a mut dyn Sink,
}

/// Computes the next model and state from the file of a round's update. `state` is
/// `None` before the first step. After an error, the outputs must be discarded.
pub fn apply_update(
    source: &dyn Source,
    state: Option<&dyn Source>,
    update: &dyn Source,
    optimizer: &ServerOptimizer,
    outputs: Outputs<'_>,
) -> Result<(), TrainError> {
    let model = read_model(source, &ValidationLimits::default()).map_err(TrainError::Model)?;
    let placed = PlacedContribution::read(&model.layout, update, MODEL_BYTES_MAX)
        .map_err(TrainError::Update)?;
    let mut buffer = Vec::new();
    let update_of =
        &mut |window: &Window| Ok(update::decode(&placed.window(window, update, &mut buffer)?));
    let windows = &mut Windows::new(&model.layout, APPLY_WINDOW_ELEMENTS);
    optimizer.visit(Pass { source, model: &model, state, windows, update_of, outputs })
}

/// One pass of the optimizer over a model.
pub(crate) struct Pass<'a, 'o> {
    pub source: &'a dyn Source,
    pub model: &'a PlacedTensorFile,
    pub state: Option<&'a dyn Source>,
    pub windows: &'a mut dyn Iterator<Item = Window>,
    pub update_of: &'a mut dyn FnMut(&Window) -> Result<Mean, TrainError>,
    pub outputs: Outputs<'o>,
}

impl Visitor for Pass<'_, '_> {
    type Output = Result<(), TrainError>;

    fn visit<const N: usize>(self, algorithm: &impl Elementwise<N>) -> Self::Output {
        let mut step = Step::begin(algorithm, self.source, self.state, self.model, self.outputs)?;
        for window in self.windows {
            step.window(&window, &(self.update_of)(&window)?)?;
        }
        step.finish()
    }
}

/// The optimizer's step, executed window by window.
struct Step<'m, 'a, 'o, A, const N: usize> {
    algorithm: &'m A,
    steps: Steps,
    /// Offset of the step numbers in the next state, if it has them.
    steps_start: Option<u64>,
    model: (&'a dyn Source, PlacedContribution),
    /// The state file with the offsets of each tensor's slots.
    state: Option<(&'a dyn Source, Vec<[u64; N]>)>,
    outputs: Outputs<'o>,
    /// Offset of each tensor's data in the next model.
    model_starts: Vec<u64>,
    /// Offsets of each tensor's slots in the next state.
    slot_starts: Vec<[u64; N]>,
    before: Vec<u8>,
    slots_before: Vec<u8>,
    after: Vec<u8>,
    slots_after: [Vec<u8>; N],
}

impl<'m, 'a, 'o, A: Elementwise<N>, const N: usize> Step<'m, 'a, 'o, A, N> {
    /// Checks the state. Writes both headers.
    fn begin(
        algorithm: &'m A,
        model_source: &'a dyn Source,
        state_source: Option<&'a dyn Source>,
        model: &PlacedTensorFile,
        outputs: Outputs<'o>,
    ) -> Result<Self, TrainError> {
        let layout = state_layout(algorithm, &model.layout).map_err(OptimizerError::TensorFile)?;
        let mut steps = None;
        let mut state = None;
        if let Some(source) = state_source {
            let found = PlacedTensorFile::read(source).map_err(TrainError::State)?;
            if found.layout != layout {
                return Err(OptimizerError::State.into());
            }
            if algorithm.counts_steps() {
                let data = steps.insert(vec![0; model.layout.tensors().len() * size_of::<f64>()]);
                source.read_at(start_of(&found.layout, &found.starts, STEP_NAME), data)?;
            }
            state =
                Some((source, slot_starts(algorithm, &model.layout, &found.layout, &found.starts)));
        }
        let model_header =
            model.layout.header(model.metadata.as_deref()).map_err(OptimizerError::TensorFile)?;
        let state_header = layout.header(None).map_err(OptimizerError::TensorFile)?;
        let model_starts = starts(&model.layout, model_header.len());
        let state_starts = starts(&layout, state_header.len());
        outputs.model.begin((model_header.len() + model.layout.data_bytes()) as u64)?;
        outputs.model.write_at(0, &model_header)?;
        outputs.state.begin((state_header.len() + layout.data_bytes()) as u64)?;
        outputs.state.write_at(0, &state_header)?;
        let slot_starts = slot_starts(algorithm, &model.layout, &layout, &state_starts);
        Ok(Self {
            algorithm,
            steps: Steps::read(&model.layout, steps.as_deref())?,
            steps_start: algorithm
                .counts_steps()
                .then(|| start_of(&layout, &state_starts, STEP_NAME)),
            model: (model_source, PlacedContribution::from_tensor_file(model)),
            state,
            outputs,
            model_starts,
            slot_starts,
            before: Vec::new(),
            slots_before: Vec::new(),
            after: Vec::new(),
            slots_after: std::array::from_fn(|_| Vec::new()),
        })
    }

    /// Writes the step numbers.
    fn finish(self) -> Result<(), TrainError> {
        Ok(self
            .steps_start
            .map_or(Ok(()), |start| self.outputs.state.write_at(start, &self.steps.to_bytes()))?)
    }

    /// Reads, updates and writes the elements of a window.
    fn window(&mut self, window: &Window, combined: &Mean) -> Result<(), TrainError> {
        let (source, placed) = &self.model;
        let checked = placed.window(window, *source, &mut self.before)?;
        check_window_finite(window, &checked).map_err(TrainError::Model)?;
        let mut slots_in: Vec<std::ops::Range<usize>> = Vec::new();
        if let Some((source, starts)) = &self.state {
            let wanted = (0..N).flat_map(|slot| places(window, move |tensor| starts[tensor][slot]));
            let wanted: Vec<_> = wanted.map(|(start, bytes)| start..start + bytes as u64).collect();
            slots_in = read_ranges(*source, &wanted, &mut self.slots_before)?;
        }
        self.after.resize(window.layout.data_bytes(), 0);
        self.slots_after.iter_mut().for_each(|slot| slot.resize(window.layout.data_bytes(), 0));
        let mut at = 0;
        for (index, (spec, gradient)) in window.layout.split(&combined.data).enumerate() {
            let data = checked.raw(index);
            let count = window.pieces.len();
            let slots = std::array::from_fn(|slot| {
                slots_in.get(slot * count + index).map(|place| &self.slots_before[place.clone()])
            });
            let place = at..at + spec.bytes();
            at = place.end;
            let out = &mut self.after[place.clone()];
            let slots_out = self.slots_after.each_mut().map(|slot| &mut slot[place.clone()]);
            let tensor = window.pieces[index].tensor;
            let step = (!combined.changes[index]).then(|| self.steps.next_of(tensor, spec));
            match spec.dtype {
                Dtype::F32 => step_tensor::<f32, N>(
                    self.algorithm,
                    step,
                    data,
                    gradient,
                    slots,
                    out,
                    slots_out,
                ),
                Dtype::F64 => step_tensor::<f64, N>(
                    self.algorithm,
                    step,
                    data,
                    gradient,
                    slots,
                    out,
                    slots_out,
                ),
            }
        }
        self.check_and_write(window)
    }

    /// Writes the window of the next model and state, if all their values are finite.
    fn check_and_write(&mut self, window: &Window) -> Result<(), TrainError> {
        check_next("model", "", window, &self.after)?;
        for (slot, data) in self.algorithm.slots().iter().zip(&self.slots_after) {
            check_next("state", slot.prefix, window, data)?;
        }
        write_ranges(
            &mut *self.outputs.model,
            places(window, |tensor| self.model_starts[tensor]),
            &self.after,
        )?;
        for (slot, data) in self.slots_after.iter().enumerate() {
            write_ranges(
                &mut *self.outputs.state,
                places(window, |tensor| self.slot_starts[tensor][slot]),
                data,
            )?;
        }
        Ok(())
    }
}

/// Returns (offset, length) of each piece of the window in a file. `start_of` returns the offset of
/// a tensor's data.
fn places<'a>(
    window: &'a Window,
    start_of: impl Fn(usize) -> u64 + 'a,
) -> impl Iterator<Item = (u64, usize)> + 'a {
    window.pieces.iter().zip(window.layout.tensors()).map(move |(piece, spec)| {
        let before = piece.elements.start * spec.dtype.bytes();
        (start_of(piece.tensor) + before as u64, spec.bytes())
    })
}

/// Checks that the results of a window are finite. `prefix` is added to tensor names in the error
/// message.
fn check_next(
    what: &'static str,
    prefix: &str,
    window: &Window,
    data: &[u8],
) -> Result<(), TrainError> {
    let values = window.layout.split(data).map(|(spec, data)| match spec.dtype {
        Dtype::F32 => Values::F32(data),
        Dtype::F64 => Values::F64(data),
    });
    let changes = vec![false; window.pieces.len()];
    let next = Contribution::from_window(window.layout.clone(), values.collect(), changes);
    check_window_finite(window, &next).map_err(|cause| TrainError::NotFinite {
        what,
        cause: match cause {
            ValidationError::NotFinite { tensor, element, value } => {
                ValidationError::NotFinite { tensor: format!("{prefix}{tensor}"), element, value }
            }
            other => other,
        },
    })
}

/// Returns the offset of each tensor's data in a canonical file.
fn starts(layout: &Layout, header_bytes: usize) -> Vec<u64> {
    let mut at = header_bytes as u64;
    let begin = |spec: &TensorSpec| {
        let start = at;
        at += spec.bytes() as u64;
        start
    };
    layout.tensors().iter().map(begin).collect()
}

/// Returns the offset of a tensor, which must be in the layout.
fn start_of(layout: &Layout, starts: &[u64], name: &str) -> u64 {
    let index = layout.tensors().iter().position(|spec| spec.name == name);
    starts[index.expect("the tensor is in the algorithm's layout")]
}

/// Returns, for each tensor of the model, the offsets of its slots in a state file.
fn slot_starts<const N: usize>(
    algorithm: &impl Elementwise<N>,
    model: &Layout,
    state: &Layout,
    starts: &[u64],
) -> Vec<[u64; N]> {
    let by_name: std::collections::BTreeMap<&str, u64> =
        state.tensors().iter().map(|spec| spec.name.as_str()).zip(starts.iter().copied()).collect();
    let slots_of = |spec: &TensorSpec| {
        algorithm.slots().map(|slot| by_name[format!("{}{}", slot.prefix, spec.name).as_str()])
    };
    model.tensors().iter().map(slots_of).collect()
}
