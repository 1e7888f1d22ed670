//! Element types that a contribution may use, and their conversion to f32.
//!
//! | safetensors dtype | value | |
//! |---|---|---|
//! | `F16` | IEEE 754 binary16 | exact in f32 |
//! | `BF16` | upper half of a binary32 | exact in f32 |
//! | `I8` | 8 bits, [quantized](crate::quantization) | has the tensor's shape |
//! | `U8` | twice 4 bits, quantized | has the shape `[⌈elements / 2⌉]` |
//!
//! The scales of a quantized tensor `NAME` are an F32 tensor `NAME/scale` in the same file, with
//! the shape `[blocks]`. They must be finite and not negative, and 128 times a scale must be
//! finite. There is no zero point, because gradients are centred on 0.
//!
//! Models and states are never encoded: [`crate::Dtype`] has only F32 and F64, and only F32
//! tensors have encoded contributions.

use std::ops::Range;

use raftgrid_proto::limits::SCALE_BLOCK_ELEMENTS;

use crate::element::Element;
use crate::quantization::Bits;
use crate::tensor_file::f32s;

/// The data of one tensor of a contribution, or of some of its elements. The lengths were checked
/// when the value was created.
#[derive(Debug, Clone)]
pub(crate) enum Values<'a> {
    /// For an F64 tensor.
    F64(&'a [u8]),
    /// Not encoded.
    F32(&'a [u8]),
    /// IEEE 754 binary16.
    F16(&'a [u8]),
    /// Brain floating point.
    Bf16(&'a [u8]),
    Quantized {
        bits: Bits,
        /// Begins with the byte that has the first element.
        data: &'a [u8],
        /// The scales of these elements, in order.
        scales: Vec<f32>,
        /// Number of earlier elements that share the first scale.
        before: usize,
    },
    /// All elements are 0, and the file has no data for them.
    Zeros,
}

impl Values<'_> {
    /// Returns true if all values are finite, and that is quick to see.
    pub(crate) fn are_plainly_finite(&self) -> bool {
        match self {
            // Scales are checked, and a valid scale makes every integer finite.
            Self::Quantized { .. } | Self::Zeros => true,
            // Without a branch, so that the compiler vectorises the loop.
            Self::F32(data) => f32s(data).fold(true, |finite, value| finite & value.is_finite()),
            Self::F64(_) | Self::F16(_) | Self::Bf16(_) => false,
        }
    }

    /// Reads a range of elements as f32. The tensor must not be F64.
    pub(crate) fn read_f32(&self, elements: Range<usize>, out: &mut [f32]) {
        assert_eq!(elements.len(), out.len(), "the buffer has the length of the range");
        match self {
            Self::F64(_) => unreachable!("an F64 tensor is read as f64"),
            Self::Zeros => out.fill(0.0),
            Self::F32(data) => f32::read(&data[elements.start * 4..elements.end * 4], out),
            Self::F16(data) => widen(&data[elements.start * 2..elements.end * 2], out, f16_to_f32),
            Self::Bf16(data) => {
                widen(&data[elements.start * 2..elements.end * 2], out, bf16_to_f32)
            }
            Self::Quantized { bits, data, scales, before } => {
                let mut start = elements.start;
                let mut rest = out;
                let skipped = if *bits == Bits::Four { before % 2 } else { 0 };
                while start < elements.end {
                    let block = (before + start) / SCALE_BLOCK_ELEMENTS;
                    let end = elements.end.min((block + 1) * SCALE_BLOCK_ELEMENTS - before);
                    let (part, tail) = rest.split_at_mut(end - start);
                    bits.decode(data, skipped + start, scales[block], part);
                    start = end;
                    rest = tail;
                }
            }
        }
    }

    /// Reads a range of elements of an F64 tensor.
    pub(crate) fn read_f64(&self, elements: Range<usize>, out: &mut [f64]) {
        match self {
            Self::Zeros => out.fill(0.0),
            Self::F64(data) => f64::read(&data[elements.start * 8..elements.end * 8], out),
            Self::F32(_) | Self::F16(_) | Self::Bf16(_) | Self::Quantized { .. } => {
                unreachable!("only an F64 tensor is read as f64")
            }
        }
    }
}

/// Converts little-endian 16-bit values.
fn widen(bytes: &[u8], out: &mut [f32], convert: impl Fn(u16) -> f32) {
    for (value, bytes) in out.iter_mut().zip(bytes.as_chunks().0) {
        *value = convert(u16::from_le_bytes(*bytes));
    }
}

/// Converts binary16 exactly. Infinities and NaN are preserved. Both cases are computed and one is
/// selected without a branch, so that loops can be vectorised.
pub fn f16_to_f32(half: u16) -> f32 {
    let magnitude = u32::from(half & 0x7fff);
    // Normal numbers: the exponent bias changes from 15 to 127. Infinity and NaN: the exponent has
    // only ones.
    let not_finite = u32::from(magnitude >= 0x7c00) * 0x7f80_0000;
    let normal = ((magnitude << 13) + ((127 - 15) << 23)) | not_finite;
    // Subnormal numbers are multiples of 2^-24. The product is exact, because an integer below 2^24
    // is multiplied by a power of two.
    let subnormal = (magnitude as f32 * f32::from_bits((127 - 24) << 23)).to_bits();
    let bits = if magnitude < 0x0400 { subnormal } else { normal };
    f32::from_bits(bits | (u32::from(half & 0x8000) << 16))
}

/// Converts bfloat16 exactly.
pub fn bf16_to_f32(brain: u16) -> f32 {
    f32::from_bits(u32::from(brain) << 16)
}
