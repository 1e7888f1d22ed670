//! Lossless codes for slow links (docs/explanation/decisions/0054-slow-links.md).
//!
//! Each call codes one chunk, independently of all others, so a broken stream can continue at any
//! chunk. A chunk is coded in blocks. A block that a code doesn't fit is copied, so every input
//! gives a correct result. The decoders accept any bytes, and the caller decides the size of their
//! output.

pub mod packed;
pub mod patch;
mod rice;

/// Numbers in a block.
const BLOCK_NUMBERS: usize = 256;
/// First byte of a block that is copied.
const COPIED: u8 = 255;
