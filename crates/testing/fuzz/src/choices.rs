//! Makes choices from the fuzzer's bytes. After the last byte, each choice is the first and
//! plainest.

use arbitrary::{Arbitrary, Unstructured};

/// What begins a further level in JSON, TOML or protobuf.
const OPENERS: [&[u8]; 4] = [b"[", b"{\"a\":", b"{a.a=", b"\x7b"];

pub struct Choices<'a>(Unstructured<'a>);

impl<'a> Choices<'a> {
    pub fn new(bytes: &'a [u8]) -> Self {
        Self(Unstructured::new(bytes))
    }

    pub(crate) fn any<T: Arbitrary<'a> + Default>(&mut self) -> T {
        self.0.arbitrary().unwrap_or_default()
    }

    pub(crate) fn below(&mut self, end: usize) -> usize {
        self.0.choose_index(end).unwrap_or_default()
    }

    pub(crate) fn one_in(&mut self, count: usize) -> bool {
        self.below(count) == count - 1
    }

    pub(crate) fn pick<T: Clone>(&mut self, list: &[T]) -> T {
        list[self.below(list.len())].clone()
    }

    /// Returns exactly `count` bytes.
    pub(crate) fn bytes(&mut self, count: usize) -> Vec<u8> {
        let mut bytes = vec![0; count];
        let _ = self.0.fill_buffer(&mut bytes);
        bytes
    }

    pub(crate) fn short_bytes(&mut self) -> Vec<u8> {
        let count = self.below(256).min(self.0.len());
        self.bytes(count)
    }

    /// Returns a small number, one just below or above a power of two, or any number.
    pub(crate) fn number(&mut self) -> u64 {
        match self.below(8) {
            0..=4 => self.below(8) as u64,
            5 | 6 => 1_u64
                .checked_shl(self.below(65) as u32)
                .unwrap_or(0)
                .wrapping_sub(self.below(4) as u64),
            _ => self.any(),
        }
    }

    pub(crate) fn float(&mut self) -> f64 {
        match self.one_in(8) {
            false => self.pick(&[0.0, 0.25, 0.9, 1.0, 1e-8, 3.0, -1.0, 1e300]),
            true => self.any(),
        }
    }

    /// Returns one of `words`, and sometimes any text.
    pub(crate) fn text(&mut self, words: &[&str]) -> String {
        match self.below(32) {
            31 => String::from_utf8_lossy(&self.short_bytes()).into_owned(),
            30 => self.pick(words).repeat(self.below(300)),
            29 => [self.pick(words), self.pick(&["/", "@", ".", "é", "\0"]), self.pick(words)]
                .concat(),
            _ => self.pick(words).to_owned(),
        }
    }

    /// Sometimes changes, inserts or removes bytes, or nests them deeply.
    pub(crate) fn damage(&mut self, bytes: &mut Vec<u8>) {
        while self.one_in(4) {
            let at = self.below(bytes.len() + 1);
            let new = match self.below(5) {
                0 => self.bytes(1),
                1 => self.number().to_le_bytes().to_vec(),
                2 => self.number().to_string().into_bytes(),
                3 => self.short_bytes(),
                _ => self.pick(&OPENERS).repeat(1 << self.below(13)),
            };
            let removed = self.pick(&[new.len(), new.len(), 0, 1, bytes.len()]);
            bytes.splice(at..bytes.len().min(at + removed), new);
        }
    }
}
