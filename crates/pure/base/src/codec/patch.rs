//! The difference of two files that consist mostly of little-endian f32.
//!
//! A patch is short where `new = old + q * scale` holds in f32, with small integers q and a power of
//! two as the scale. Jobs with `update_bits` make such models. The code knows nothing of tensors: it
//! searches for the scale of each block of 256 numbers. A block is one of:
//!
//! * `SAME`;
//! * the exponent field of the scale (1 to 254), and a Rice code of the integers;
//! * `COPIED`, and the new bytes.

use super::{BLOCK_NUMBERS, COPIED, rice};

const BLOCK_BYTES: usize = BLOCK_NUMBERS * 4;
/// First byte of a block that has not changed.
const SAME: u8 = 0;
/// Scales that are tried for a block. With the last one, the integers still fit into an i16.
const SCALES_TRIED: u8 = 14;

/// Returns the patch that makes `new` from `old`. Panics unless they have the same length.
pub fn diff(old: &[u8], new: &[u8]) -> Vec<u8> {
    assert_eq!(old.len(), new.len(), "both chunks have the same length");
    let mut out = Vec::new();
    for (old, new) in old.chunks(BLOCK_BYTES).zip(new.chunks(BLOCK_BYTES)) {
        if old == new {
            out.push(SAME);
        } else if !write_steps(old, new, &mut out) {
            out.push(COPIED);
            out.extend_from_slice(new);
        }
    }
    out
}

/// Returns the bytes that `patch` makes from `old`, or `None` if it is invalid.
pub fn apply(old: &[u8], mut patch: &[u8]) -> Option<Vec<u8>> {
    let mut out = Vec::with_capacity(old.len());
    let mut steps = [0; BLOCK_NUMBERS];
    for old in old.chunks(BLOCK_BYTES) {
        let (&kind, rest) = patch.split_first()?;
        patch = match kind {
            SAME => {
                out.extend_from_slice(old);
                rest
            }
            COPIED => {
                out.extend_from_slice(rest.get(..old.len())?);
                &rest[old.len()..]
            }
            exponent => {
                let rest = rice::read(rest, &mut steps[..old.len() / 4])?;
                for (old, step) in floats(old).zip(&steps) {
                    out.extend_from_slice(&moved(old, *step, scale_of(exponent)).to_le_bytes());
                }
                rest
            }
        };
    }
    (patch.is_empty() && out.len() == old.len()).then_some(out)
}

fn floats(bytes: &[u8]) -> impl Iterator<Item = f32> + '_ {
    bytes.as_chunks::<4>().0.iter().map(|bytes| f32::from_le_bytes(*bytes))
}

fn scale_of(exponent: u8) -> f32 {
    f32::from_bits(u32::from(exponent) << 23)
}

fn moved(old: f32, step: i16, scale: f32) -> f32 {
    // Adding 0 would change the sign of -0.
    if step == 0 { old } else { old + f32::from(step) * scale }
}

/// Appends the block with the largest scale that reproduces it. Returns false if there is none.
fn write_steps(old: &[u8], new: &[u8], out: &mut Vec<u8>) -> bool {
    if !old.len().is_multiple_of(4) {
        return false;
    }
    let changes = floats(old).zip(floats(new)).map(|(old, new)| (new - old).abs().to_bits());
    // One above the largest change, which rounding may have moved just below a power of two.
    let first = ((changes.max().unwrap_or(0) >> 23) + 1).min(254) as u8;
    let mut steps = [0; BLOCK_NUMBERS];
    let steps = &mut steps[..old.len() / 4];
    let mut exponents = (first.saturating_sub(SCALES_TRIED - 1).max(1)..=first).rev();
    let Some(exponent) = exponents.find(|exponent| find_steps(old, new, scale_of(*exponent), steps)) else {
        return false;
    };
    out.push(exponent);
    let fits = rice::write(steps, new.len(), out);
    if !fits {
        out.pop();
    }
    fits
}

/// Fills `steps`, and returns whether they reproduce every bit. A wrong scale usually fails at one
/// of the first numbers.
fn find_steps(old: &[u8], new: &[u8], scale: f32, steps: &mut [i16]) -> bool {
    floats(old).zip(floats(new)).zip(steps).all(|((old, new), step)| {
        let exact = (new - old) / scale;
        *step = (exact + 0.5_f32.copysign(exact)) as i16;
        moved(old, *step, scale).to_bits() == new.to_bits()
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::SplitMix64;

    /// Returns two files of `count` numbers that differ by -16 to 15 steps.
    fn models(random: &mut SplitMix64, count: usize, scale: f32) -> (Vec<u8>, Vec<u8>) {
        let (mut old, mut new) = (Vec::new(), Vec::new());
        for _ in 0..count {
            let value = (random.next_u64() as i32) as f32 / 3e10;
            old.extend(value.to_le_bytes());
            new.extend((value + (random.below(32) as f32 - 16.0) * scale).to_le_bytes());
        }
        (old, new)
    }

    #[test]
    fn steps_of_five_bits_take_less_than_six() {
        let mut random = SplitMix64::new(4);
        // From steps that are larger than the values to steps below their precision.
        for exponent in 95..135 {
            let (old, new) = models(&mut random, 4_096, scale_of(exponent));
            let patch = diff(&old, &new);
            assert!(patch.len() < 4_096 * 6 / 8, "{} bytes with exponent {exponent}", patch.len());
            assert_eq!(apply(&old, &patch), Some(new));
        }
    }

    #[test]
    fn any_bytes_come_back() {
        let mut random = SplitMix64::new(5);
        let special = [0.0, -0.0, f32::NAN, f32::INFINITY, f32::MAX, f32::MIN, f32::MIN_POSITIVE, 1e-45];
        for length in 0..2_100 {
            let (mut old, mut new) = models(&mut random, 525, scale_of(115));
            for file in [&mut old, &mut new] {
                let at = 4 * random.index(525);
                file[at..at + 4].copy_from_slice(&random.pick(&special).to_le_bytes());
            }
            for new in [&new[..length], &old[..length], random.bytes(length).as_slice()] {
                let patch = diff(&old[..length], new);
                assert!(patch.len() <= length + length.div_ceil(BLOCK_BYTES));
                assert_eq!(apply(&old[..length], &patch).as_deref(), Some(new));
            }
        }
    }

    #[test]
    fn a_hostile_patch_is_refused_or_keeps_the_length() {
        let mut random = SplitMix64::new(6);
        let (old, new) = models(&mut random, 600, scale_of(115));
        let patch = diff(&old, &new);
        for end in 0..patch.len() {
            assert_eq!(apply(&old, &patch[..end]), None);
        }
        assert_eq!(apply(&old, &[patch.as_slice(), &[SAME]].concat()), None);
        assert_eq!(apply(&old[..old.len() - 1], &patch), None);
        for _ in 0..5_000 {
            let mut changed = patch.clone();
            changed[random.index(patch.len())] = random.next_u64() as u8;
            assert!(apply(&old, &changed).is_none_or(|data| data.len() == old.len()));
        }
    }
}
