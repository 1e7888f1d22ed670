//! Makes a gradient from the raw values of a trainer, on all cores (decision 0089).

use std::borrow::Cow;
use std::ops::Range;

use memmap2::{Advice, MmapMut};
use raftgrid_aggregation::encoder::{EncodeError, Encoder};
use raftgrid_aggregation::source::range_of;
use raftgrid_aggregation::{Source, SourceError};
use raftgrid_os::parallel::try_map;
use raftgrid_proto::v1::RawGradient;

use crate::parallel::threads_for;

/// The file of a gradient, in memory that no trainer can change. It is at most as large as the
/// job's model, and a header.
pub struct EncodedGradient(MmapMut);

impl EncodedGradient {
    /// `model` is that of the gradient's round. Blocks.
    pub fn new(
        raw: &RawGradient,
        values: &(dyn Source + Sync),
        model: &(dyn Source + Sync),
    ) -> Result<Self, EncodeError> {
        let encoder = Encoder::new(raw, values, model)?;
        let total_bytes = usize::try_from(encoder.total_bytes()).map_err(SourceError::new)?;
        let mut memory = MmapMut::map_anon(total_bytes).map_err(SourceError::new)?;
        // Small pages work too, but their faults take longer than the encoding.
        let _ = memory.advise(Advice::HugePage);
        let threads = threads_for(values.total_bytes());
        try_map(encoder.split(&mut memory), threads, |part| part.encode(values, model))?;
        Ok(Self(memory))
    }
}

impl Source for EncodedGradient {
    fn total_bytes(&self) -> u64 {
        self.0.len() as u64
    }

    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> Result<(), SourceError> {
        self.0.as_ref().read_at(offset, buffer)
    }

    fn read_range(&self, range: Range<u64>) -> Result<Cow<'_, [u8]>, SourceError> {
        range_of(&self.0, range).map(Cow::Borrowed)
    }
}
