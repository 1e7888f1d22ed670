//! Elements of tensors: f32 or f64, in memory and as little-endian bytes.
//!
//! Arithmetic that is the same for both widths is written once, over [`Element`]. Bytes are
//! converted in blocks of [`BLOCK_ELEMENTS`] on the stack. This leaves plain loops over slices,
//! which the compiler vectorises. Every element is computed separately, so the vector width cannot
//! affect a result.

use std::ops::{Add, Div, Mul, Sub};

use crate::limits::BLOCK_ELEMENTS;

/// f32 or f64. Every operation rounds to this type, to nearest, ties to even.
pub(crate) trait Element: Copy + PartialEq
where
    Self: Add<Output = Self> + Sub<Output = Self> + Mul<Output = Self> + Div<Output = Self>,
{
    /// Size of one element in bytes.
    const BYTES: usize;
    const ZERO: Self;
    /// Rounds once.
    fn from_f64(value: f64) -> Self;
    fn to_f64(self) -> f64;
    /// Correctly rounded, as IEEE 754 requires.
    fn sqrt(self) -> Self;
    /// Reads `out.len()` elements from `out.len() * BYTES` bytes.
    fn read(bytes: &[u8], out: &mut [Self]);
    /// The inverse of `read`.
    fn write(values: &[Self], out: &mut [u8]);
}

macro_rules! element {
    ($float:ty, $bytes:literal) => {
        impl Element for $float {
            const BYTES: usize = $bytes;
            const ZERO: Self = 0.0;
            fn from_f64(value: f64) -> Self {
                value as $float
            }
            fn to_f64(self) -> f64 {
                f64::from(self)
            }
            fn sqrt(self) -> Self {
                <$float>::sqrt(self)
            }
            fn read(bytes: &[u8], out: &mut [Self]) {
                assert_eq!(
                    bytes.len(),
                    out.len() * $bytes,
                    "the number of bytes matches the number of elements"
                );
                for (value, bytes) in out.iter_mut().zip(bytes.chunks_exact($bytes)) {
                    *value = <$float>::from_le_bytes(
                        bytes.try_into().expect("the chunks have this size"),
                    );
                }
            }
            fn write(values: &[Self], out: &mut [u8]) {
                assert_eq!(
                    out.len(),
                    values.len() * $bytes,
                    "the number of bytes matches the number of elements"
                );
                for (value, bytes) in values.iter().zip(out.chunks_exact_mut($bytes)) {
                    bytes.copy_from_slice(&value.to_le_bytes());
                }
            }
        }
    };
}

element!(f32, 4);
element!(f64, 8);

/// Splits `count` elements into blocks and calls `each` with the range of each block, in order.
pub(crate) fn for_blocks(count: usize, mut each: impl FnMut(std::ops::Range<usize>)) {
    let mut start = 0;
    while start < count {
        let end = count.min(start + BLOCK_ELEMENTS);
        each(start..end);
        start = end;
    }
}

/// Like `vec![E::ZERO; count]`. That would ask for zeroed memory, which jemalloc gets from the
/// kernel each time, with a page fault for each page.
pub(crate) fn zeros<E: Element>(count: usize) -> Vec<E> {
    std::iter::repeat_n(std::hint::black_box(E::ZERO), count).collect()
}
