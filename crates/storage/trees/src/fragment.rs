//! Reads one fragment of a chunk that is in memory. Parity is computed one stripe at a time.

use std::io::{self, Read, Seek, SeekFrom};

use raftgrid_fragments::coding::{CodingError, Encoder, Layout, UNIT_BYTES};

pub struct Fragment<'a> {
    chunk: &'a [u8],
    layout: Layout,
    number: usize,
    position: u64,
    encoder: Option<Encoder>,
    /// The last stripe that was encoded, and this fragment's shard of it.
    encoded: (Option<u64>, Vec<u8>),
}

impl<'a> Fragment<'a> {
    pub fn new(chunk: &'a [u8], layout: Layout, number: usize) -> Self {
        Self { chunk, layout, number, position: 0, encoder: None, encoded: (None, Vec::new()) }
    }

    fn shard(&mut self, stripe: u64) -> Result<&[u8], CodingError> {
        let coding = self.layout.coding();
        let start = stripe as usize * coding.stripe_bytes();
        let mut bytes = &self.chunk[start..][..self.layout.stripe_bytes(stripe)?];
        let is_full = bytes.len() == coding.stripe_bytes();
        if is_full && self.number < coding.k() {
            return Ok(&bytes[self.number * UNIT_BYTES..][..UNIT_BYTES]);
        }
        let (encoded_stripe, shard) = &mut self.encoded;
        if *encoded_stripe != Some(stripe) {
            let mut encoder = self.encoder.take().map_or_else(|| Encoder::new(coding), Ok)?;
            shard.clear();
            if let Some(whole) = encoder.next_stripe(&mut bytes) {
                shard.extend_from_slice(whole.shard(self.number)?);
            }
            if is_full {
                self.encoder = Some(encoder);
            } else if let Some(last) = encoder.finish() {
                shard.extend_from_slice(last.shard(self.number)?);
            }
            *encoded_stripe = Some(stripe);
        }
        Ok(shard)
    }
}

impl Read for Fragment<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let position = self.position;
        if position >= self.layout.fragment_bytes() {
            return Ok(0);
        }
        let shard = self.shard(position / UNIT_BYTES as u64).map_err(io::Error::other)?;
        let count = (&shard[position as usize % UNIT_BYTES..]).read(buffer)?;
        self.position += count as u64;
        Ok(count)
    }
}

impl Seek for Fragment<'_> {
    fn seek(&mut self, from: SeekFrom) -> io::Result<u64> {
        let position = match from {
            SeekFrom::Start(position) => Some(position),
            SeekFrom::End(offset) => self.layout.fragment_bytes().checked_add_signed(offset),
            SeekFrom::Current(offset) => self.position.checked_add_signed(offset),
        };
        self.position = position.ok_or(io::ErrorKind::InvalidInput)?;
        Ok(self.position)
    }
}
