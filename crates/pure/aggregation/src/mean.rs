//! The weighted mean of a round's contributions, always computed in the same order.
//!
//! For each element i, over the sealed shards in increasing order:
//!
//! ```text
//! sum := −0
//! for each shard s:  sum := sum + w_s · g_s[i]
//! W   := (((0 + w_0) + w_1) + …)
//! mean[i] := round_T(sum / W)
//! ```
//!
//! `T` is the tensor's dtype. Each operation is computed and rounded in f64, and there is no fused
//! multiply-add. So the mean of equal f32 values is that value, also for −0.
//!
//! An [`Accumulator`] knows the sealed shards and accepts only the next one, so the order of
//! arrival cannot affect the result. It needs memory for one accumulator element for each element
//! of its range, whatever the number of shards.

use std::ops::Range;

use crate::contribution::Contribution;
use crate::dtype::Dtype;
use crate::element::{Element, for_blocks};
use crate::limits::BLOCK_ELEMENTS;
use crate::tensor_file::{Layout, TensorFile, slices_of};
use crate::validation::{ValidationError, check_layout, effective_weight};

/// Why a contribution was not added. The accumulator is unchanged.
#[derive(Debug, thiserror::Error)]
pub enum MeanError {
    /// The list of sealed shards is empty or not strictly increasing.
    #[error(
        "failed to start the mean: the list of shards must be non-empty and strictly increasing"
    )]
    Shards,
    /// The range exceeds the layout's elements.
    #[error(
        "failed to start the mean: the range {start}..{end} exceeds the model's {elements} elements"
    )]
    Range {
        /// First element.
        start: usize,
        /// One past the last element.
        end: usize,
        /// Number of elements in the layout.
        elements: usize,
    },
    /// The shard is not the next one.
    #[error("failed to add shard {given}: expected {expected:?}")]
    Order {
        given: u32,
        /// The next shard in the sealed list. `None`: all were added.
        expected: Option<u32>,
    },
    /// The tensors differ from the model's, or the weight is invalid.
    #[error("failed to add shard {shard}: {cause}")]
    Contribution { shard: u32, cause: ValidationError },
    /// A sealed shard was not added.
    #[error("failed to finish the mean: shard {0} is missing")]
    Incomplete(u32),
    /// The sum of the weights exceeds the range of f64.
    #[error("failed to finish the mean: the sum of the weights is {0}")]
    WeightSum(f64),
}

/// The part of one tensor that belongs to the accumulator's range.
#[derive(Debug)]
struct Slice {
    tensor: usize,
    elements: Range<usize>,
    sum: Vec<f64>,
}

/// The mean of a range of elements.
#[derive(Debug, Clone, PartialEq)]
pub struct Mean {
    /// The elements of the range in canonical order, each little-endian in its tensor's dtype.
    /// Concatenating the data of consecutive ranges gives the data of the whole model.
    pub data: Vec<u8>,
    /// Sum of the weights in f64.
    pub weight_sum: f64,
    /// For each tensor of the layout, whether all contributions have a change for it and none has a
    /// gradient; see [`crate::contribution`].
    pub changes: Vec<bool>,
}

/// Computes the mean, one shard after the other.
#[derive(Debug)]
pub struct Accumulator {
    layout: Layout,
    shards: Vec<u32>,
    next: usize,
    weight_sum: f64,
    changes: Vec<bool>,
    slices: Vec<Slice>,
}

impl Accumulator {
    /// Creates an accumulator for all elements of the model. `shards` is the sealed list, strictly
    /// increasing.
    pub fn new(model: &Layout, shards: &[u32]) -> Result<Self, MeanError> {
        Self::with_range(0..model.elements(), model, shards)
    }

    /// Creates an accumulator for a range of elements, numbered through the model's tensors in
    /// canonical order. Callers can give a range to each thread or replica.
    pub fn with_range(
        range: Range<usize>,
        model: &Layout,
        shards: &[u32],
    ) -> Result<Self, MeanError> {
        check_shards(shards)?;
        check_range(&range, model)?;
        let slices = slices_of(range, model)
            .map(|(tensor, elements)| {
                let sum = vec![-0.0; elements.len()];
                Slice { tensor, elements, sum }
            })
            .collect();
        let changes = vec![true; model.tensors().len()];
        Ok(Self {
            layout: model.clone(),
            shards: shards.to_vec(),
            next: 0,
            weight_sum: 0.0,
            changes,
            slices,
        })
    }

    /// Returns the shard that [`Accumulator::add`] expects next, or `None` if all were added.
    pub fn next_shard(&self) -> Option<u32> {
        self.shards.get(self.next).copied()
    }

    /// Adds the next shard's tensor file. Weight 0 counts as 1. An error changes nothing.
    pub fn add(
        &mut self,
        shard: u32,
        tensor_file: &TensorFile<'_>,
        weight: f64,
    ) -> Result<(), MeanError> {
        self.check_next(shard)?;
        let contribution = Contribution::from_tensor_file(&self.layout, tensor_file)
            .map_err(|cause| MeanError::Contribution { shard, cause })?;
        self.add_contribution(shard, &contribution, weight)
    }

    /// Adds the next shard's contribution. The result equals adding a tensor file of its decoded
    /// and clipped values.
    pub fn add_contribution(
        &mut self,
        shard: u32,
        contribution: &Contribution<'_>,
        weight: f64,
    ) -> Result<(), MeanError> {
        self.check_next(shard)?;
        let refused = |cause| MeanError::Contribution { shard, cause };
        let weight = effective_weight(weight).map_err(refused)?;
        check_layout(&self.layout, contribution.layout()).map_err(refused)?;
        for slice in &mut self.slices {
            add_slice(slice, self.layout.tensors()[slice.tensor].dtype, contribution, weight);
        }
        add_changes(&mut self.changes, contribution);
        self.weight_sum += weight;
        self.next += 1;
        Ok(())
    }

    fn check_next(&self, shard: u32) -> Result<(), MeanError> {
        if self.next_shard() != Some(shard) {
            return Err(MeanError::Order { given: shard, expected: self.next_shard() });
        }
        Ok(())
    }

    /// Returns the mean. Fails unless every sealed shard was added.
    pub fn finish(self) -> Result<Mean, MeanError> {
        if let Some(missing) = self.next_shard() {
            return Err(MeanError::Incomplete(missing));
        }
        if !self.weight_sum.is_finite() {
            return Err(MeanError::WeightSum(self.weight_sum));
        }
        let mut data = Vec::new();
        for slice in &self.slices {
            divide_slice(
                &slice.sum,
                self.layout.tensors()[slice.tensor].dtype,
                self.weight_sum,
                &mut data,
            );
        }
        Ok(Mean { data, weight_sum: self.weight_sum, changes: self.changes })
    }
}

/// Computes the mean of a range of elements over complete tensor files in shard order. One thread
/// of a caller does this.
pub fn sum_range<'a, 'b: 'a>(
    range: Range<usize>,
    model: &Layout,
    contributions: impl IntoIterator<Item = (u32, f64, &'a TensorFile<'b>)>,
) -> Result<Mean, MeanError> {
    let contributions: Vec<(u32, f64, &TensorFile<'_>)> = contributions.into_iter().collect();
    let shards: Vec<u32> = contributions.iter().map(|(shard, _, _)| *shard).collect();
    let mut accumulator = Accumulator::with_range(range, model, &shards)?;
    for (shard, weight, tensor_file) in contributions {
        accumulator.add(shard, tensor_file, weight)?;
    }
    accumulator.finish()
}

/// Notes which tensors of a contribution are changes. `changes` starts with all of them.
pub(crate) fn add_changes(changes: &mut [bool], contribution: &Contribution<'_>) {
    changes.iter_mut().zip(contribution.changes()).for_each(|(all, is_change)| *all &= is_change);
}

/// Checks that the sealed list is non-empty and strictly increasing.
pub(crate) fn check_shards(shards: &[u32]) -> Result<(), MeanError> {
    if shards.is_empty() || shards.windows(2).any(|pair| pair[0] >= pair[1]) {
        return Err(MeanError::Shards);
    }
    Ok(())
}

/// Checks that the range lies within the model's elements.
pub(crate) fn check_range(range: &Range<usize>, model: &Layout) -> Result<(), MeanError> {
    let elements = model.elements();
    if range.start > range.end || range.end > elements {
        return Err(MeanError::Range { start: range.start, end: range.end, elements });
    }
    Ok(())
}

fn add_slice(slice: &mut Slice, dtype: Dtype, contribution: &Contribution<'_>, weight: f64) {
    let tensor = slice.tensor;
    let first = slice.elements.start;
    let count = slice.elements.len();
    let mut narrow = [0.0_f32; BLOCK_ELEMENTS];
    let mut wide = [0.0_f64; BLOCK_ELEMENTS];
    for_blocks(count, |block| {
        let elements = first + block.start..first + block.end;
        let sum = &mut slice.sum;
        match dtype {
            Dtype::F32 => {
                let values = &mut narrow[..block.len()];
                contribution.read_f32(tensor, elements, values);
                for (sum, value) in sum[block].iter_mut().zip(values) {
                    *sum += weight * f64::from(*value);
                }
            }
            Dtype::F64 => {
                let values = &mut wide[..block.len()];
                contribution.read_f64(tensor, elements, values);
                for (sum, value) in sum[block].iter_mut().zip(values) {
                    *sum += weight * *value;
                }
            }
        }
    });
}

fn divide_slice(sum: &[f64], dtype: Dtype, weight_sum: f64, data: &mut Vec<u8>) {
    match dtype {
        Dtype::F32 => divide(sum, weight_sum, data, |quotient| quotient as f32),
        Dtype::F64 => divide(sum, weight_sum, data, |quotient| quotient),
    }
}

fn divide<T: Element>(sum: &[f64], weight_sum: f64, data: &mut Vec<u8>, round: impl Fn(f64) -> T) {
    let place = data.len();
    data.resize(place + sum.len() * T::BYTES, 0);
    let mut block = [T::ZERO; BLOCK_ELEMENTS];
    for (sums, bytes) in
        sum.chunks(BLOCK_ELEMENTS).zip(data[place..].chunks_mut(BLOCK_ELEMENTS * T::BYTES))
    {
        for (value, sum) in block.iter_mut().zip(sums) {
            *value = round(sum / weight_sum);
        }
        T::write(&block[..sums.len()], bytes);
    }
}
