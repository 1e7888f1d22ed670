//! Packs bytes that are mostly small signed numbers, such as a gradient in int8.
//!
//! A block is a Rice code of 256 bytes, or `COPIED` and the bytes.

use super::{BLOCK_NUMBERS, COPIED, rice};

/// Returns the packed bytes. They are longer than `data` by at most one byte for each block.
pub fn pack(data: &[u8]) -> Vec<u8> {
    let mut out = Vec::with_capacity(data.len());
    let mut numbers = [0; BLOCK_NUMBERS];
    for block in data.chunks(BLOCK_NUMBERS) {
        for (number, byte) in numbers.iter_mut().zip(block) {
            *number = i16::from(byte.cast_signed());
        }
        if !rice::write(&numbers[..block.len()], block.len(), &mut out) {
            out.push(COPIED);
            out.extend_from_slice(block);
        }
    }
    out
}

/// Returns the `length` bytes that were packed, or `None` if `packed` is invalid.
pub fn unpack(mut packed: &[u8], length: usize) -> Option<Vec<u8>> {
    let mut out = Vec::with_capacity(length);
    let mut numbers = [0; BLOCK_NUMBERS];
    while out.len() < length {
        let count = BLOCK_NUMBERS.min(length - out.len());
        if let Some(rest) = packed.strip_prefix(&[COPIED]) {
            out.extend_from_slice(rest.get(..count)?);
            packed = &rest[count..];
        } else {
            packed = rice::read(packed, &mut numbers[..count])?;
            out.extend(numbers[..count].iter().map(|number| *number as u8));
        }
    }
    packed.is_empty().then_some(out)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::SplitMix64;

    fn small_numbers(random: &mut SplitMix64, count: usize) -> Vec<u8> {
        (0..count).map(|_| (random.below(16) as u8).wrapping_sub(8)).collect()
    }

    #[test]
    fn small_numbers_shrink_and_any_bytes_come_back() {
        let mut random = SplitMix64::new(2);
        assert!(pack(&small_numbers(&mut random, 8_000)).len() < 5_000);
        for length in 0..600 {
            let data = [random.bytes(length), small_numbers(&mut random, length)].concat();
            let packed = pack(&data);
            assert!(packed.len() <= data.len() + data.len().div_ceil(BLOCK_NUMBERS));
            assert_eq!(unpack(&packed, data.len()), Some(data));
        }
    }

    #[test]
    fn hostile_bytes_are_refused_or_have_the_announced_length() {
        let mut random = SplitMix64::new(3);
        let packed = pack(&small_numbers(&mut random, 600));
        for end in 0..packed.len() {
            assert_eq!(unpack(&packed[..end], 600), None);
        }
        assert_eq!(unpack(&[packed.as_slice(), &[0]].concat(), 600), None);
        assert_eq!(unpack(&vec![0; 100_000], 600), None);
        for _ in 0..5_000 {
            let mut changed = packed.clone();
            changed[random.index(packed.len())] = random.next_u64() as u8;
            assert!(unpack(&changed, 600).is_none_or(|data| data.len() == 600));
        }
    }
}
