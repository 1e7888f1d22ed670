//! The contribution of one shard: tensors with the names and shapes of the model, possibly encoded
//! in a smaller dtype, possibly clipped.
//!
//! Means and order statistics read a contribution block by block, so an encoded one is never
//! decoded as a whole.
//!
//! Clipping follows Pascanu, Mikolov and Bengio, "On the difficulty of training recurrent neural
//! networks", ICML 2013; per contribution as in McMahan et al., "Learning Differentially Private
//! Recurrent Language Models", ICLR 2018. N is the Euclidean norm over all decoded elements, summed
//! in the fixed tree of [`crate::norm`], and C is the limit:
//!
//! ```text
//! N ≤ C:  g stays as it is, bit for bit
//! N > C:  f := C / N in f64;  g[i] := round_T(round_64(f · g[i]))
//! ```
//!
//! f is below 1 and rounding is monotone, so neither an element nor the norm can grow. A norm
//! beyond the range of f64 gives f = 0.
//!
//! **Changes.** Some tensors of a model have no gradient, such as the running means of a batch norm
//! and frozen parameters. For such a tensor `NAME`, a contribution has a tensor `NAME/change`: the
//! value in the model minus the shard's own value. With shape `[0]`, the shard has not changed it.
//! Changes are combined like gradients, but they are neither clipped nor part of any norm. If all
//! contributions of a round have a change for a tensor, the next model is `p := p − change`, and
//! the optimizer leaves the tensor and its state alone. If one has a gradient, the optimizer takes
//! the combined tensor as a gradient.

use std::borrow::Cow;
use std::ops::Range;
use std::sync::Arc;

use crate::dtype::Dtype;
use crate::element::{Element, for_blocks};
use crate::encoding::Values;
use crate::limits::BLOCK_ELEMENTS;
use crate::norm::TreeSum;
use crate::tensor_file::{Layout, TensorFile, slices_of};
use crate::validation::{ValidationError, check_layout};

/// Suffix that turns the name of a quantized tensor into the name of its scales.
pub const SCALE_SUFFIX: &str = "/scale";
/// Suffix that turns the name of a tensor without gradient into the name of its change.
pub const CHANGE_SUFFIX: &str = "/change";

/// One shard's contribution to a round.
#[derive(Debug, Clone)]
pub struct Contribution<'a> {
    layout: Arc<Layout>,
    values: Vec<Values<'a>>,
    /// For each tensor, whether it is a change.
    changes: Vec<bool>,
    /// The clipping factor. `None`: not clipped.
    factor: Option<f64>,
}

impl<'a> Contribution<'a> {
    /// Wraps a tensor file that is not encoded and was already checked. Fails if its tensors differ
    /// from the model's.
    pub fn from_tensor_file(
        model: &Layout,
        tensor_file: &TensorFile<'a>,
    ) -> Result<Self, ValidationError> {
        check_layout(model, tensor_file.layout())?;
        let values = tensor_file.tensors().map(|(spec, data)| match spec.dtype {
            Dtype::F32 => Values::F32(data),
            Dtype::F64 => Values::F64(data),
        });
        let values = values.collect();
        let changes = vec![false; model.tensors().len()];
        Ok(Self::from_window(Arc::new(model.clone()), values, changes))
    }

    /// Creates a contribution for a window of elements. `layout` describes them as separate
    /// tensors.
    pub(crate) fn from_window(
        layout: Arc<Layout>,
        values: Vec<Values<'a>>,
        changes: Vec<bool>,
    ) -> Self {
        Self { layout, values, changes, factor: None }
    }

    /// Applies the factor that [`clipping_factor`] returned for the whole contribution.
    pub(crate) fn scaled(self, factor: Option<f64>) -> Self {
        Self { factor, ..self }
    }

    /// Returns for each tensor whether it is a change.
    pub(crate) fn changes(&self) -> &[bool] {
        &self.changes
    }

    /// Returns the model's layout. Its dtypes are those after decoding.
    pub fn layout(&self) -> &Layout {
        &self.layout
    }

    /// Returns the Euclidean norm over all decoded and clipped elements except changes, in f64,
    /// summed in the fixed tree of [`crate::norm`].
    pub fn l2_norm(&self) -> f64 {
        let mut total = 0.0_f64;
        for (index, spec) in
            self.layout.tensors().iter().enumerate().filter(|(index, _)| !self.changes[*index])
        {
            let mut sum = TreeSum::default();
            match spec.dtype {
                Dtype::F32 => self.f32_blocks(index, |_, values| sum.add_squares(values)),
                Dtype::F64 => self.f64_blocks(index, |_, values| sum.add_squares(values)),
            }
            total += sum.total();
        }
        total.sqrt()
    }

    /// Scales the contribution down to a norm of `norm_max` if it is larger. `norm_max` must be
    /// above 0. This reads the whole contribution, so callers that work in windows should keep the
    /// result.
    #[must_use]
    pub fn clipped(mut self, norm_max: f64) -> Self {
        let norm = self.l2_norm();
        if let Some(factor) = clipping_factor(norm, norm_max) {
            self.factor = Some(self.factor.unwrap_or(1.0) * factor);
        }
        self
    }

    /// Returns the decoded and clipped elements of a range, each little-endian in its tensor's
    /// dtype. Elements are numbered through the model's tensors in canonical order.
    pub fn decode(&self, range: Range<usize>) -> Vec<u8> {
        fn append<E: Element>(
            data: &mut Vec<u8>,
            elements: &Range<usize>,
            read: impl Fn(Range<usize>, &mut [E]),
        ) {
            let mut block = [E::ZERO; BLOCK_ELEMENTS];
            for_blocks(elements.len(), |part| {
                let block = &mut block[..part.len()];
                let end = data.len();
                read(elements.start + part.start..elements.start + part.end, block);
                data.resize(end + part.len() * E::BYTES, 0);
                E::write(block, &mut data[end..]);
            });
        }
        let mut data = Vec::with_capacity(range.len() * f32::BYTES);
        for (index, elements) in slices_of(range, &self.layout) {
            match self.layout.tensors()[index].dtype {
                Dtype::F32 => {
                    append(&mut data, &elements, |part, out| self.read_f32(index, part, out))
                }
                Dtype::F64 => {
                    append(&mut data, &elements, |part, out| self.read_f64(index, part, out))
                }
            }
        }
        data
    }

    /// Like `decode` for all elements. A single tensor with plain values isn't copied.
    pub(crate) fn decoded(&self) -> Cow<'a, [u8]> {
        match self.values[..] {
            [Values::F32(data) | Values::F64(data)] if self.factor.is_none() => Cow::Borrowed(data),
            _ => Cow::Owned(self.decode(0..self.layout.elements())),
        }
    }

    /// Reads elements of F32 tensor `index`.
    pub(crate) fn read_f32(&self, index: usize, elements: Range<usize>, out: &mut [f32]) {
        self.values[index].read_f32(elements, out);
        if let Some(factor) = self.factor.filter(|_| !self.changes[index]) {
            for value in out {
                *value = (factor * f64::from(*value)) as f32;
            }
        }
    }

    /// Reads elements of F64 tensor `index`.
    pub(crate) fn read_f64(&self, index: usize, elements: Range<usize>, out: &mut [f64]) {
        self.values[index].read_f64(elements, out);
        if let Some(factor) = self.factor.filter(|_| !self.changes[index]) {
            for value in out {
                *value *= factor;
            }
        }
    }

    /// Calls `each` for the elements of F32 tensor `index`, block by block, with the index of each
    /// block's first element.
    pub(crate) fn f32_blocks(&self, index: usize, mut each: impl FnMut(usize, &[f32])) {
        let mut block = [0.0_f32; BLOCK_ELEMENTS];
        for_blocks(self.layout.tensors()[index].elements(), |elements| {
            let start = elements.start;
            let block = &mut block[..elements.len()];
            self.read_f32(index, elements, block);
            each(start, block);
        });
    }

    /// Like `f32_blocks`, for an F64 tensor.
    pub(crate) fn f64_blocks(&self, index: usize, mut each: impl FnMut(usize, &[f64])) {
        let mut block = [0.0_f64; BLOCK_ELEMENTS];
        for_blocks(self.layout.tensors()[index].elements(), |elements| {
            let start = elements.start;
            let block = &mut block[..elements.len()];
            self.read_f64(index, elements, block);
            each(start, block);
        });
    }

    /// Checks that every element is finite. `before(tensor)` is the number of elements of the whole
    /// tensor that precede those of this window; the error message needs it.
    pub(crate) fn check_finite(
        &self,
        before: impl Fn(usize) -> usize,
    ) -> Result<(), ValidationError> {
        for (index, spec) in self.layout.tensors().iter().enumerate() {
            if self.values[index].are_plainly_finite() {
                continue;
            }
            let mut bad: Option<(usize, f64)> = None;
            let mut note = |element: usize, value: f64| bad = bad.or(Some((element, value)));
            // Almost all blocks are fine, so the first pass has no branches. The second pass finds
            // the element.
            match spec.dtype {
                Dtype::F32 => self.f32_blocks(index, |start, values| {
                    if !values.iter().fold(true, |finite, value| finite & value.is_finite()) {
                        let found = values.iter().enumerate().find(|(_, value)| !value.is_finite());
                        found
                            .into_iter()
                            .for_each(|(at, value)| note(start + at, f64::from(*value)));
                    }
                }),
                Dtype::F64 => self.f64_blocks(index, |start, values| {
                    if !values.iter().fold(true, |finite, value| finite & value.is_finite()) {
                        let found = values.iter().enumerate().find(|(_, value)| !value.is_finite());
                        found.into_iter().for_each(|(at, value)| note(start + at, *value));
                    }
                }),
            }
            if let Some((element, value)) = bad {
                return Err(ValidationError::NotFinite {
                    tensor: spec.name.clone(),
                    element: before(index) + element,
                    value,
                });
            }
        }
        Ok(())
    }
}

/// Returns the factor that reduces `norm` to `norm_max`, or `None` if it is not larger.
pub(crate) fn clipping_factor(norm: f64, norm_max: f64) -> Option<f64> {
    (norm > norm_max).then(|| norm_max / norm)
}
