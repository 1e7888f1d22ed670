//! A Rice code for a block of small signed numbers.
//!
//! The numbers 0, -1, 1, -2, … are mapped to 0, 1, 2, 3, …. The block begins with a byte k. For each
//! number n follow `n >> k` zeros, a one, and the low k bits of n. Bits fill bytes from the lowest
//! one, and zeros fill the last byte.

/// Largest k. Greater first bytes are free for other kinds of blocks.
const LOW_BITS_MAX: u8 = 15;

fn unsigned(number: i16) -> u32 {
    u32::from(((number << 1) ^ (number >> 15)).cast_unsigned())
}

fn signed(number: u16) -> i16 {
    (number >> 1).cast_signed() ^ -(number & 1).cast_signed()
}

/// Returns the best k near the logarithm of the mean, and the size of the block in bytes.
fn choose(numbers: &[i16]) -> (u32, usize) {
    let sum: u32 = numbers.iter().map(|number| unsigned(*number)).sum();
    let near = (sum / numbers.len().max(1) as u32).max(1).ilog2();
    let size = |k: u32| {
        let bits: u32 = numbers.iter().map(|number| (unsigned(*number) >> k) + 1 + k).sum();
        (k, 1 + bits.div_ceil(8) as usize)
    };
    let (lower, upper) = (size(near.saturating_sub(1)), size(near));
    std::cmp::min_by_key(lower, upper, |(_, bytes)| *bytes)
}

/// Appends a block if it has fewer than `bytes_end` bytes. Returns whether it did.
pub(super) fn write(numbers: &[i16], bytes_end: usize, out: &mut Vec<u8>) -> bool {
    let (k, bytes) = choose(numbers);
    if bytes >= bytes_end {
        return false;
    }
    out.push(k as u8);
    let end = out.len() + bytes - 1;
    let (mut held, mut count) = (0_u64, 0_u32);
    for number in numbers.iter().map(|number| unsigned(*number)) {
        count += number >> k;
        while count >= 32 {
            out.extend_from_slice(&(held as u32).to_le_bytes());
            (held, count) = (held >> 32, count - 32);
        }
        let low = number & ((1 << k) - 1);
        held |= u64::from((low << 1) | 1) << count;
        count += k + 1;
    }
    out.extend_from_slice(&held.to_le_bytes());
    out.truncate(end);
    true
}

/// Fills `numbers` from the block at the start of `input`, and returns the rest of `input`. Returns
/// `None` if the block is invalid.
pub(super) fn read<'a>(input: &'a [u8], numbers: &mut [i16]) -> Option<&'a [u8]> {
    let (&k, bits) = input.split_first().filter(|(k, _)| **k <= LOW_BITS_MAX)?;
    let mut at = 0;
    for number in numbers {
        let start = at;
        while bits_at(bits, at)? == 0 {
            at += 32;
        }
        at += bits_at(bits, at)?.trailing_zeros() as usize;
        let low = (bits_at(bits, at)? >> 1) & ((1 << k) - 1);
        let high = u32::from(u16::try_from(at - start).ok()?);
        *number = signed(u16::try_from((high << k) | low).ok()?);
        at += 1 + usize::from(k);
    }
    bits.get(at.div_ceil(8)..)
}

/// Returns 32 bits from bit `at` on, with zeros after the end. Returns `None` if `at` is after it.
fn bits_at(bytes: &[u8], at: usize) -> Option<u32> {
    let rest = bytes.get(at / 8..)?;
    let word = rest.first_chunk::<8>().copied().unwrap_or_else(|| {
        let mut padded = [0; 8];
        padded[..rest.len()].copy_from_slice(rest);
        padded
    });
    Some((u64::from_le_bytes(word) >> (at % 8)) as u32)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::SplitMix64;

    #[test]
    fn the_format_is_fixed() {
        let mut out = Vec::new();
        assert!(write(&[0, -1, 1], 9, &mut out));
        assert_eq!(out, [0, 0b10_0101]);
    }

    #[test]
    fn numbers_of_any_size_come_back() {
        let mut random = SplitMix64::new(1);
        for _ in 0..2_000 {
            let shift = random.below(16);
            let mut numbers: Vec<i16> = (0..=random.below(256)).map(|_| (random.next_u64() as i16) >> shift).collect();
            let outlier = random.index(numbers.len());
            numbers[outlier] = *random.pick(&[i16::MIN, i16::MAX, 0]);
            let mut out = Vec::new();
            assert!(write(&numbers, usize::MAX, &mut out));
            out.push(7);
            let mut back = vec![0; numbers.len()];
            assert_eq!(read(&out, &mut back), Some(&[7][..]));
            assert_eq!(back, numbers);
        }
    }
}
