//! The format of erasure codes. The crate `fragments` encodes fragments with it, and the state
//! machine checks their sizes. A change needs a new family and a new cluster version.

/// `code_id` of plain copies: every fragment is the whole artifact.
pub const CODE_PLAIN_COPIES: u32 = 0;
/// The family of Reed-Solomon codes: the high rate of Leopard-RS over GF(2^16), as implemented by
/// reed-solomon-simd 3.1, in units of `UNIT_BYTES`. With m = 1, the parity is the XOR of the data.
/// The lower three bytes of a `code_id` are the family, k and m.
pub const FAMILY_REED_SOLOMON: u8 = 1;
/// Most data fragments of a code. With more, a read would only wait for more replicas.
pub const DATA_FRAGMENTS_MAX: usize = 16;
pub const PARITY_FRAGMENTS_MAX: usize = 16;
/// Bytes of each fragment in a stripe, except in the last stripe, which may have fewer.
pub const UNIT_BYTES: usize = 64 * 1024;
/// The size of a fragment is a multiple of this, because the code works on groups of 64 bytes.
pub const SHARD_ALIGN_BYTES: usize = 64;

const _: () = assert!(UNIT_BYTES.is_multiple_of(SHARD_ALIGN_BYTES));
const _: () = assert!(DATA_FRAGMENTS_MAX <= 255 && PARITY_FRAGMENTS_MAX <= 255);
