//! Quantizes F32 tensors to integers of 4 or 8 bits, with one scale for each block.
//!
//! A tensor is flattened and cut into blocks of [`SCALE_BLOCK_ELEMENTS`]. L is 7 for 4 bits, and
//! 127 for 8 bits. All operations are in f32:
//!
//! ```text
//! scale := max|x| / L
//! q := x / scale, rounded to the nearest integer, ties to even, at most ±L       0 if scale = 0
//! value := q · scale
//! ```

use std::ops::Range;

use raftgrid_proto::limits::SCALE_BLOCK_ELEMENTS;

use crate::element::Element;

/// 1.5 · 2^23. A sum with it has no fraction. `round_ties_even` is a slow call on some processors.
const NO_FRACTION: f32 = 12_582_912.0;

/// The width of a quantized value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Bits {
    /// Two's complement. The low half of a byte comes first.
    Four,
    Eight,
}

impl Bits {
    fn largest(self) -> f32 {
        match self {
            Self::Four => 7.0,
            Self::Eight => 127.0,
        }
    }

    /// Returns the bytes of a tensor's data that contain these elements.
    pub(crate) fn bytes_of(self, elements: &Range<usize>) -> Range<usize> {
        match self {
            Self::Four => elements.start / 2..elements.end.div_ceil(2),
            Self::Eight => elements.clone(),
        }
    }

    /// Returns the dtype and the shape that a tensor of this shape has in a file.
    pub(crate) fn stored(self, shape: &[usize]) -> (safetensors::Dtype, Vec<usize>) {
        match self {
            Self::Four => {
                (safetensors::Dtype::U8, vec![shape.iter().product::<usize>().div_ceil(2)])
            }
            Self::Eight => (safetensors::Dtype::I8, shape.to_vec()),
        }
    }

    /// Decodes the elements of `data` from number `first` on. They must belong to one block.
    pub(crate) fn decode(self, data: &[u8], first: usize, scale: f32, out: &mut [f32]) {
        match self {
            Self::Four => {
                let low = |byte: &u8| ((i32::from(*byte) << 28) >> 28) as f32 * scale;
                let high = |byte: &u8| (i32::from(byte.cast_signed()) >> 4) as f32 * scale;
                let (odd, rest) = out.split_at_mut((first % 2).min(out.len()));
                odd.iter_mut().for_each(|value| *value = high(&data[first / 2]));
                let (pairs, last) = rest.as_chunks_mut::<2>();
                let bytes = &data[first.div_ceil(2)..];
                last.iter_mut().for_each(|value| *value = low(&bytes[pairs.len()]));
                // Whole bytes, so that the compiler vectorises the loop.
                for (pair, byte) in pairs.iter_mut().zip(bytes) {
                    *pair = [low(byte), high(byte)];
                }
            }
            Self::Eight => {
                for (value, byte) in out.iter_mut().zip(&data[first..]) {
                    *value = f32::from(byte.cast_signed()) * scale;
                }
            }
        }
    }
}

/// Returns the numbers of the blocks that contain these elements.
pub(crate) fn blocks_of(elements: &Range<usize>) -> Range<usize> {
    elements.start / SCALE_BLOCK_ELEMENTS..elements.end.div_ceil(SCALE_BLOCK_ELEMENTS)
}

/// Whether every integer gives a finite value with this scale.
pub(crate) fn is_valid_scale(scale: f32) -> bool {
    scale >= 0.0 && (128.0 * scale).is_finite()
}

/// The data of a quantized tensor and of its scales, as in a file.
#[derive(Debug, Default)]
pub(crate) struct Quantized {
    pub integers: Vec<u8>,
    pub scales: Vec<u8>,
}

/// Quantizes F32 data that begin with a block, and replaces them with the decoded values. Returns
/// `None` if a scale would be invalid.
pub(crate) fn quantize(bits: Bits, data: &mut [u8]) -> Option<Quantized> {
    let mut quantized = Quantized::default();
    let largest = bits.largest();
    for bytes in data.chunks_mut(SCALE_BLOCK_ELEMENTS * f32::BYTES) {
        let count = bytes.len() / f32::BYTES;
        let mut values = [0.0_f32; SCALE_BLOCK_ELEMENTS];
        let mut integers = [0_u8; SCALE_BLOCK_ELEMENTS];
        f32::read(bytes, &mut values[..count]);
        // Unlike `f32::max`, this keeps a NaN.
        let scale =
            f32::from_bits(values.iter().fold(0, |most, value| most.max(value.abs().to_bits())))
                / largest;
        if !is_valid_scale(scale) {
            return None;
        }
        let divisor = if scale == 0.0 { f32::INFINITY } else { scale };
        for (value, integer) in values.iter_mut().zip(&mut integers) {
            let shifted = (*value / divisor).clamp(-largest, largest) + NO_FRACTION;
            // The lowest bits of the sum are the integer in two's complement.
            *integer = shifted.to_bits() as u8;
            *value = (shifted - NO_FRACTION) * scale;
        }
        f32::write(&values[..count], bytes);
        quantized.scales.extend(scale.to_le_bytes());
        match bits {
            Bits::Four => {
                let pairs = integers.as_chunks::<2>().0.iter().take(count.div_ceil(2));
                quantized.integers.extend(pairs.map(|pair| (pair[0] & 0x0f) | (pair[1] << 4)));
            }
            Bits::Eight => quantized.integers.extend(&integers[..count]),
        }
    }
    Some(quantized)
}
