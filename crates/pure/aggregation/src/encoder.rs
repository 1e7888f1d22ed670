//! Makes the file of a gradient from the raw values that a trainer has copied (decision 0089). The
//! bytes equal those of `gradient_encoding.py`, which runs without a cluster.

use std::collections::BTreeMap;
use std::ops::Range;

use raftgrid_proto::limits::SCALE_BLOCK_ELEMENTS;
use raftgrid_proto::v1::RawGradient;
use safetensors::Dtype as FileDtype;

use crate::contribution::{CHANGE_SUFFIX, SCALE_SUFFIX};
use crate::dtype::Dtype;
use crate::header::HeaderWriter;
use crate::limits::SLICE_ELEMENTS_MAX;
use crate::placed::{PlacedContribution, read_model};
use crate::quantization::{Bits, blocks_of, quantize};
use crate::source::{Source, SourceError};
use crate::tensor_file::{PlacedTensorFile, TensorSpec, f32s};
use crate::tensor_file_error::TensorFileError;
use crate::validation::{ValidationError, ValidationLimits};

const _: () = assert!(SLICE_ELEMENTS_MAX.is_multiple_of(SCALE_BLOCK_ELEMENTS));

/// Why raw values give no gradient.
#[derive(Debug, thiserror::Error)]
pub enum EncodeError {
    #[error("bits is {0}, it must be 32, 16, 8 or 4")]
    Bits(u32),
    /// The values don't fit the model.
    #[error(transparent)]
    Invalid(#[from] ValidationError),
    #[error(transparent)]
    File(#[from] TensorFileError),
    #[error("tensor `{0}` has a value that is not finite, or too large for its bits")]
    TooLarge(String),
    #[error(transparent)]
    Source(#[from] SourceError),
}

impl EncodeError {
    /// Whether the tensors have other names, shapes or dtypes than the model, in any encoding.
    pub fn has_other_tensors(&self) -> bool {
        use ValidationError::{Encoding, Missing, Shape, Unknown};
        matches!(self, Self::Invalid(Missing(_) | Unknown(_) | Shape { .. } | Encoding { .. }))
    }
}

/// How the gradient stores the values of a tensor.
#[derive(Clone, Copy, Debug)]
enum Format {
    Plain,
    Bf16,
    Quantized(Bits),
}

impl Format {
    fn of_bits(bits: u32) -> Result<Self, EncodeError> {
        match bits {
            32 => Ok(Self::Plain),
            16 => Ok(Self::Bf16),
            8 => Ok(Self::Quantized(Bits::Eight)),
            4 => Ok(Self::Quantized(Bits::Four)),
            other => Err(EncodeError::Bits(other)),
        }
    }

    /// F64 tensors keep their bits, and changes aren't quantized.
    fn for_tensor(self, spec: &TensorSpec) -> Self {
        match self {
            _ if spec.dtype == Dtype::F64 => Self::Plain,
            Self::Quantized(_) if spec.name.ends_with(CHANGE_SUFFIX) => Self::Plain,
            other => other,
        }
    }
}

#[derive(Debug)]
struct Tensor {
    spec: TensorSpec,
    format: Format,
    /// Offset of its raw values.
    start: u64,
    /// Offset of the values in the model from which they are subtracted, if they are.
    model_start: Option<u64>,
}

impl Tensor {
    fn describe(&self, header: &mut HeaderWriter) {
        let TensorSpec { name, dtype, shape } = &self.spec;
        match self.format {
            Format::Plain => header.add(name, dtype.library(), shape),
            Format::Bf16 => header.add(name, FileDtype::BF16, shape),
            Format::Quantized(bits) => {
                let (dtype, shape) = bits.stored(shape);
                header.add(name, dtype, &shape);
                let blocks = blocks_of(&(0..self.spec.elements())).len();
                header.add(&format!("{name}{SCALE_SUFFIX}"), FileDtype::F32, &[blocks])
            }
        };
    }

    /// Returns how many bytes the values and the scales of these elements have in the gradient.
    fn encoded_bytes(&self, elements: &Range<usize>) -> (usize, usize) {
        match self.format {
            Format::Plain => (elements.len() * self.spec.dtype.bytes(), 0),
            Format::Bf16 => (elements.len() * size_of::<u16>(), 0),
            Format::Quantized(bits) => {
                (bits.bytes_of(elements).len(), blocks_of(elements).len() * size_of::<f32>())
            }
        }
    }
}

/// Knows where each value of a gradient comes from, and where it goes.
#[derive(Debug)]
pub struct Encoder {
    header: Vec<u8>,
    total_bytes: u64,
    /// In canonical order.
    tensors: Vec<Tensor>,
}

impl Encoder {
    /// Reads only the headers. Fails unless `values` is a tensor file that fits the model.
    pub fn new(
        raw: &RawGradient,
        values: &dyn Source,
        model: &dyn Source,
    ) -> Result<Self, EncodeError> {
        let format = Format::of_bits(raw.bits)?;
        let limits = ValidationLimits::default();
        let model = read_model(model, &limits)?;
        let file = PlacedTensorFile::read(values)?;
        PlacedContribution::read(&model.layout, values, limits.bytes_max)?;

        let names = model.layout.tensors().iter().map(|spec| spec.name.as_str());
        let model_starts: BTreeMap<&str, u64> = names.zip(model.starts.iter().copied()).collect();
        let mut header = HeaderWriter::new(None);
        let mut tensors = Vec::new();
        for (spec, start) in file.layout.tensors().iter().zip(file.starts) {
            let model_start = model_starts.get(&*spec.name).copied().filter(|_| raw.is_subtracted);
            let format = format.for_tensor(spec);
            let tensor = Tensor { spec: spec.clone(), format, start, model_start };
            tensor.describe(&mut header);
            tensors.push(tensor);
        }
        let (header, total_bytes) = header.finish()?;
        Ok(Self { header, total_bytes, tensors })
    }

    /// Returns the size of the gradient's file.
    pub fn total_bytes(&self) -> u64 {
        self.total_bytes
    }

    /// Writes the header, and divides the rest of the file among independent parts. Panics unless
    /// `file` has [`Self::total_bytes`].
    pub fn split<'a>(&'a self, mut file: &'a mut [u8]) -> Vec<Part<'a>> {
        take(&mut file, self.header.len()).copy_from_slice(&self.header);
        let mut parts = Vec::new();
        for tensor in &self.tensors {
            let count = tensor.spec.elements();
            let (value_bytes, scale_bytes) = tensor.encoded_bytes(&(0..count));
            let mut values = take(&mut file, value_bytes);
            let mut scales = take(&mut file, scale_bytes);
            for first in (0..count).step_by(SLICE_ELEMENTS_MAX) {
                let (value_bytes, scale_bytes) =
                    tensor.encoded_bytes(&(first..count.min(first + SLICE_ELEMENTS_MAX)));
                let values = take(&mut values, value_bytes);
                let scales = take(&mut scales, scale_bytes);
                parts.push(Part { tensor, first, values, scales });
            }
        }
        assert!(file.is_empty(), "the file has the size of the gradient");
        parts
    }
}

fn take<'a>(rest: &mut &'a mut [u8], bytes: usize) -> &'a mut [u8] {
    rest.split_off_mut(..bytes).expect("the file has the size of the gradient")
}

/// Up to `SLICE_ELEMENTS_MAX` elements of one tensor, and their place in the gradient.
#[derive(Debug)]
pub struct Part<'a> {
    tensor: &'a Tensor,
    /// The number of its first element, which begins a block.
    first: usize,
    values: &'a mut [u8],
    scales: &'a mut [u8],
}

impl Part<'_> {
    /// Fills its place. The arguments are those of [`Encoder::new`].
    pub fn encode(mut self, values: &dyn Source, model: &dyn Source) -> Result<(), EncodeError> {
        let place = std::mem::take(&mut self.values);
        let too_large = || EncodeError::TooLarge(self.tensor.spec.name.clone());
        match self.tensor.format {
            Format::Plain => self.read(values, model, place)?,
            Format::Bf16 => {
                to_bf16(&self.read_f32(values, model)?, place).ok_or_else(too_large)?;
            }
            Format::Quantized(bits) => {
                let quantized = quantize(bits, &mut self.read_f32(values, model)?);
                let quantized = quantized.ok_or_else(too_large)?;
                place.copy_from_slice(&quantized.integers);
                self.scales.copy_from_slice(&quantized.scales);
            }
        }
        Ok(())
    }

    fn read_f32(&self, values: &dyn Source, model: &dyn Source) -> Result<Vec<u8>, SourceError> {
        let count = SLICE_ELEMENTS_MAX.min(self.tensor.spec.elements() - self.first);
        let mut data = vec![0; count * size_of::<f32>()];
        self.read(values, model, &mut data).map(|()| data)
    }

    /// Fills `data` with the gradient's values in the tensor's dtype.
    fn read(
        &self,
        values: &dyn Source,
        model: &dyn Source,
        data: &mut [u8],
    ) -> Result<(), SourceError> {
        let dtype = self.tensor.spec.dtype;
        let offset = (self.first * dtype.bytes()) as u64;
        values.read_at(self.tensor.start + offset, data)?;
        let Some(model_start) = self.tensor.model_start else { return Ok(()) };
        let mut before = vec![0; data.len()];
        model.read_at(model_start + offset, &mut before)?;
        match dtype {
            Dtype::F32 => replace(data, &before, |new, old| {
                (f32::from_le_bytes(old) - f32::from_le_bytes(new)).to_le_bytes()
            }),
            Dtype::F64 => replace(data, &before, |new, old| {
                (f64::from_le_bytes(old) - f64::from_le_bytes(new)).to_le_bytes()
            }),
        }
        Ok(())
    }
}

/// Replaces each element of `data` with a function of it and of the same element of `other`.
fn replace<const N: usize>(
    data: &mut [u8],
    other: &[u8],
    function: impl Fn([u8; N], [u8; N]) -> [u8; N],
) {
    for (element, other) in data.as_chunks_mut().0.iter_mut().zip(other.as_chunks().0) {
        *element = function(*element, *other);
    }
}

/// Rounds F32 data to the nearest bfloat16, ties to even. Returns `None` unless all results are
/// finite.
fn to_bf16(data: &[u8], out: &mut [u8]) -> Option<()> {
    const EXPONENT: u16 = 0x7f80;
    let mut are_finite = true;
    for (value, bytes) in f32s(data).zip(out.as_chunks_mut().0) {
        let bits = value.to_bits();
        let rounded = (bits.wrapping_add(0x7fff + (bits >> 16 & 1)) >> 16) as u16;
        are_finite &= value.is_finite() & (rounded & EXPONENT != EXPONENT);
        *bytes = rounded.to_le_bytes();
    }
    are_finite.then_some(())
}
