//! Limits for tensor files and for the memory used by the arithmetic. `raftgrid_proto::limits` has
//! those that trainers rely on.

use raftgrid_proto::limits::{MODEL_BYTES_MAX, TENSOR_HEADER_BYTES_MAX};

/// Maximum number of state tensors that an optimizer keeps for each tensor of the model: two
/// moments.
pub const STATE_SLOTS_MAX: u64 = 2;
/// Maximum size of any tensor file, in bytes: the state of the largest model.
pub const ANY_FILE_BYTES_MAX: u64 = STATE_SLOTS_MAX * MODEL_BYTES_MAX + TENSOR_HEADER_BYTES_MAX;
/// Maximum number of dimensions of a tensor. NumPy 2 has the same limit.
pub const DIMENSIONS_MAX: usize = 64;
/// Default maximum of a contribution's Euclidean norm: 2^64. The squares of larger values, which
/// Adam stores, do not fit into f32, and a gradient of that size means that the model has diverged.
pub const NORM_LIMIT_DEFAULT: f64 = 18_446_744_073_709_551_616.0;
/// Number of elements in one block of the fixed summation tree.
pub const NORM_BLOCK_ELEMENTS: usize = 4096;
/// Number of lanes in a block of the fixed summation tree; a power of two.
pub const NORM_LANES: usize = 16;
/// Number of bytes that are checked at a time, for elements of eight bytes; half as many for four.
pub const CHECK_WINDOW_BYTES: usize = 1024 * 1024;
/// Number of slices of a model, unless they would have more than `SLICE_ELEMENTS_MAX` elements, or
/// less than a block of quantized values. Each slice costs two calls for each worker, and the calls
/// for a small one take longer than its bytes.
pub const SLICES_MIN: usize = 8;
/// Number of elements in a slice of a large model.
pub const SLICE_ELEMENTS_MAX: usize = 128 * 1024;
/// Bytes of slices that a machine requests ahead. They fill 1 Gbit/s at a round trip of 50 ms.
pub const SLICE_BYTES_AHEAD: u64 = 6 << 20;
/// Number of small slices that a machine requests ahead.
pub const SLICES_AHEAD_MAX: u64 = 64;
/// Number of elements that are converted from bytes at a time. A few such blocks fit into the
/// first-level cache.
pub const BLOCK_ELEMENTS: usize = 512;
/// Number of elements that are sorted at a time. With 64 shards of f32, a block has 32 KiB.
pub const SORT_BLOCK_ELEMENTS: usize = 128;

const _: () = assert!(NORM_LANES.is_power_of_two());
const _: () = assert!(NORM_BLOCK_ELEMENTS.is_multiple_of(NORM_LANES));
const _: () = assert!(CHECK_WINDOW_BYTES >= BLOCK_ELEMENTS * 8);
// Blocks of elements never cross the border of a tree block, and begin at lane 0.
const _: () = assert!(
    NORM_BLOCK_ELEMENTS.is_multiple_of(BLOCK_ELEMENTS) && BLOCK_ELEMENTS.is_multiple_of(NORM_LANES)
);
/// Most rounds that a machine waits until it tries again to exchange slices with workers.
pub const BACKOFF_ROUNDS_MAX: u64 = 1_024;
