//! Encodes an artifact's file into fragments and decodes it again, one stripe at a time. Only a few
//! stripes are in memory, whatever the artifact's size.

use std::sync::Arc;

use crate::coding::{CodingError, Decoder, Encoder, Layout, Rebuilder, Stripe};
use crate::error::FragmentError;
use crate::limits::ENCODE_PIECE_BYTES;
use crate::reader::FragmentReader;
use crate::writer::FragmentWriter;

/// Why a file wasn't encoded or decoded.
#[derive(Debug, thiserror::Error)]
pub enum StripesError {
    /// A source can't be read. It may work with other sources.
    #[error("failed to read source {source_number}: {cause}")]
    Source {
        /// Index in the list of sources.
        source_number: usize,
        #[source]
        cause: FragmentError,
    },
    /// The target can't be written.
    #[error(transparent)]
    Target(FragmentError),
    /// The arguments are invalid.
    #[error(transparent)]
    Coding(#[from] CodingError),
}

/// A reader for one fragment of an artifact that is stored whole. It encodes the fragment on the
/// fly.
#[derive(Debug)]
pub struct EncodedFragment {
    whole: Arc<FragmentReader>,
    layout: Layout,
    fragment: usize,
    encoder: Option<Encoder>,
    /// The current stripe of the artifact.
    stripe: Vec<u8>,
    /// The fragment's shard of stripe `at`.
    shard: Vec<u8>,
    at: Option<u64>,
}

impl EncodedFragment {
    pub fn new(whole: Arc<FragmentReader>, layout: Layout, fragment: usize) -> Self {
        Self {
            whole,
            layout,
            fragment,
            encoder: None,
            stripe: Vec::new(),
            shard: Vec::new(),
            at: None,
        }
    }

    /// Bytes of the fragment.
    pub fn total_bytes(&self) -> u64 {
        self.layout.fragment_bytes()
    }

    /// Fills `buffer` with the fragment's bytes at `offset`. Returns fewer bytes only at the end.
    pub fn read_at(&mut self, offset: u64, buffer: &mut [u8]) -> Result<usize, StripesError> {
        if self.layout.coding().is_copies() {
            return self.whole.read_at(offset, buffer).map_err(source_error);
        }
        let wanted = self.total_bytes().saturating_sub(offset).min(buffer.len() as u64) as usize;
        let mut done = 0;
        while done < wanted {
            let at = offset + done as u64;
            let stripe = at / crate::coding::UNIT_BYTES as u64;
            let skip = (at % crate::coding::UNIT_BYTES as u64) as usize;
            let range = self.layout.shard_range(stripe)?;
            let length = (range.end - range.start) as usize;
            if skip == 0 && length <= wanted - done {
                // The whole shard is wanted, so it needs no copy.
                self.encode(stripe, &mut buffer[done..done + length])?;
                done += length;
                continue;
            }
            if self.at != Some(stripe) {
                self.at = None;
                let mut shard = std::mem::take(&mut self.shard);
                shard.resize(length, 0);
                self.encode(stripe, &mut shard)?;
                self.shard = shard;
                self.at = Some(stripe);
            }
            let take = (wanted - done).min(self.shard.len() - skip);
            buffer[done..done + take].copy_from_slice(&self.shard[skip..skip + take]);
            done += take;
        }
        Ok(done)
    }

    /// Appends the whole fragment to `target`. The caller must finish it.
    pub fn write_to(&mut self, target: &mut FragmentWriter) -> Result<(), StripesError> {
        let mut at = 0;
        let mut piece = vec![0; self.total_bytes().min(ENCODE_PIECE_BYTES as u64) as usize];
        while at < self.total_bytes() {
            let got = self.read_at(at, &mut piece)?;
            target.write(&piece[..got]).map_err(StripesError::Target)?;
            at += got as u64;
        }
        Ok(())
    }

    /// Fills `shard`, which has the right length, with the fragment's shard of a stripe.
    fn encode(&mut self, stripe: u64, shard: &mut [u8]) -> Result<(), StripesError> {
        let Self { whole, layout, fragment, encoder, stripe: bytes, .. } = self;
        let start = stripe * layout.coding().stripe_bytes() as u64;
        if *fragment < layout.coding().k() {
            // A data shard is plain bytes of the artifact, padded with zeros after its end.
            let start = start + (*fragment * shard.len()) as u64;
            let (data, padding) = shard.split_at_mut(layout.data_bytes(stripe, *fragment)?);
            padding.fill(0);
            return read_exactly(whole, start, data).map_err(source_error);
        }
        bytes.resize(layout.stripe_bytes(stripe)?, 0);
        read_exactly(whole, start, bytes).map_err(source_error)?;
        with_stripe(encoder, *layout, bytes, |coded| {
            shard.copy_from_slice(coded.shard(*fragment)?);
            Ok(())
        })
    }
}

/// Encodes one stripe and passes it to `then`. Stripes can be encoded in any order.
fn with_stripe<T>(
    encoder: &mut Option<Encoder>,
    layout: Layout,
    bytes: &[u8],
    then: impl FnOnce(&Stripe<'_>) -> Result<T, StripesError>,
) -> Result<T, StripesError> {
    let full = bytes.len() == layout.coding().stripe_bytes();
    let mut made = match encoder.take() {
        Some(encoder) => encoder,
        None => Encoder::new(layout.coding())?,
    };
    let mut input = bytes;
    let first = made.next_stripe(&mut input);
    if full {
        let outcome = then(&first.expect("a full stripe was given"));
        *encoder = Some(made);
        return outcome;
    }
    drop(first);
    // A finished encoder accepts no more stripes, so the next one needs a new encoder.
    let last = made.finish().expect("a part of a stripe was given");
    then(&last)
}

fn read_exactly(whole: &FragmentReader, start: u64, bytes: &mut [u8]) -> Result<(), FragmentError> {
    let got = whole.read_at(start, bytes)?;
    if got == bytes.len() {
        return Ok(());
    }
    Err(FragmentError::Refused(format!(
        "the file ends at byte {} instead of {}",
        start + got as u64,
        start + bytes.len() as u64
    )))
}

fn source_error(cause: FragmentError) -> StripesError {
    StripesError::Source { source_number: 0, cause }
}

/// The files of the sources, and their shards of the current stripe.
struct Sources<'a> {
    layout: Layout,
    readers: Vec<(usize, &'a FragmentReader)>,
    shards: Vec<Vec<u8>>,
}

impl<'a> Sources<'a> {
    /// Selects the fragments `wanted` from `given`, in this order, and remembers their index in
    /// `given`.
    fn new(layout: Layout, given: &'a [(usize, FragmentReader)], wanted: &[usize]) -> Self {
        let place = |number: &usize| {
            let place = given.iter().position(|(given, _)| given == number);
            let place = place.expect("sources are chosen from the present fragments");
            (place, &given[place].1)
        };
        Self {
            layout,
            readers: wanted.iter().map(place).collect(),
            shards: vec![Vec::new(); wanted.len()],
        }
    }

    fn read(&mut self, stripe: u64) -> Result<Vec<&[u8]>, StripesError> {
        let range = self.layout.shard_range(stripe)?;
        for ((place, reader), shard) in self.readers.iter().zip(&mut self.shards) {
            shard.resize((range.end - range.start) as usize, 0);
            read_exactly(reader, range.start, shard)
                .map_err(|cause| StripesError::Source { source_number: *place, cause })?;
        }
        Ok(self.shards.iter().map(Vec::as_slice).collect())
    }
}

/// Decodes the artifact from k of `sources`, which are pairs of (fragment, file). The caller must
/// finish `target` with the artifact's SHA-256.
pub fn decode(
    layout: Layout,
    sources: &[(usize, FragmentReader)],
    target: &mut FragmentWriter,
) -> Result<(), StripesError> {
    let present: Vec<usize> = sources.iter().map(|(number, _)| *number).collect();
    let mut decoder = Decoder::new(layout, &present)?;
    let wanted = decoder.sources().to_vec();
    let mut sources = Sources::new(layout, sources, &wanted);
    for stripe in 0..layout.stripes() {
        let shards = sources.read(stripe)?;
        for part in decoder.stripe(stripe, &shards)? {
            target.write(part).map_err(StripesError::Target)?;
        }
    }
    Ok(())
}

/// Rebuilds fragment `lost` from k of `sources`. The caller must finish `target` with the
/// fragment's digest.
pub fn rebuild(
    layout: Layout,
    sources: &[(usize, FragmentReader)],
    lost: usize,
    target: &mut FragmentWriter,
) -> Result<(), StripesError> {
    let present: Vec<usize> = sources.iter().map(|(number, _)| *number).collect();
    let mut rebuild = Rebuilder::new(layout, &present, lost)?;
    let wanted = rebuild.sources().to_vec();
    let mut sources = Sources::new(layout, sources, &wanted);
    for stripe in 0..layout.stripes() {
        let shards = sources.read(stripe)?;
        target.write(rebuild.stripe(stripe, &shards)?).map_err(StripesError::Target)?;
    }
    Ok(())
}
