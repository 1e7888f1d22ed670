//! The file `synced`: how far the log must reach after a restart.
//!
//! `raft-sync` overwrites the file in place after each fsync of the log, without an fsync of the
//! file. The watermark must never be ahead of the log, or the next boot would refuse a healthy
//! replica. Two rules ensure that:
//!
//! * The watermark describes the log as it was when the fsync started.
//! * A write that shortens the log first lowers the watermark, durably. Raft may cut a log back to
//!   a lower index with a lower last term, and a boot could not distinguish that from a loss. The
//!   watermark is not raised during such a write, nor by an fsync that overlaps it. `generation`
//!   counts these writes.

use raftgrid_raft_driver::{DurableWatermark, Index, Term};

use crate::codec::{Reader, Writer};
use crate::disk::{Disk, DiskResult};
use crate::layout::Layout;

const MAGIC: &[u8; 8] = b"RGSYNC01";
const WATERMARK_BYTES: usize = 8 + 5 * 8 + 4;

/// Content of the file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WatermarkFile {
    /// The file does not exist.
    Missing,
    /// The length, the format or the checksum is wrong.
    Corrupt,
    Valid(DurableWatermark),
}

fn encode(watermark: &DurableWatermark) -> Vec<u8> {
    let mut out = Writer(MAGIC.to_vec());
    for value in [
        watermark.ready_number,
        watermark.last_index,
        watermark.last_term,
        watermark.term,
        watermark.vote,
    ] {
        out.u64(value);
    }
    let crc = crc32c::crc32c(&out.0);
    out.u32(crc);
    out.0
}

fn decode(bytes: &[u8]) -> Option<DurableWatermark> {
    if bytes.len() != WATERMARK_BYTES {
        return None;
    }
    let mut reader = Reader(bytes);
    if reader.take(8)? != MAGIC {
        return None;
    }
    let watermark = DurableWatermark {
        ready_number: reader.u64()?,
        last_index: reader.u64()?,
        last_term: reader.u64()?,
        term: reader.u64()?,
        vote: reader.u64()?,
    };
    (reader.u32()? == crc32c::crc32c(&bytes[..WATERMARK_BYTES - 4])).then_some(watermark)
}

pub(crate) fn read<D: Disk>(disk: &D, layout: &Layout) -> DiskResult<WatermarkFile> {
    Ok(match disk.read(&layout.synced())? {
        None => WatermarkFile::Missing,
        Some(bytes) => decode(&bytes).map_or(WatermarkFile::Corrupt, WatermarkFile::Valid),
    })
}

/// Creates a watermark that requires nothing, durably. So the file always exists once the log has a
/// base. It gets its name only when it is complete, because half a file after a power cut would
/// count as a loss.
pub(crate) fn create<D: Disk>(disk: &D, layout: &Layout) -> DiskResult<()> {
    let new = layout.synced_new();
    disk.remove_file(&new)?;
    disk.write_at(&new, 0, &encode(&DurableWatermark::default()))?;
    disk.sync_file(&new)?;
    disk.rename(&new, &layout.synced())?;
    disk.sync_dir(&layout.root)
}

/// Overwrites the watermark, durably.
pub(crate) fn renew<D: Disk>(
    disk: &D,
    layout: &Layout,
    watermark: &DurableWatermark,
) -> DiskResult<()> {
    disk.write_at(&layout.synced(), 0, &encode(watermark))?;
    disk.sync_file(&layout.synced())
}

/// The watermark of an open log.
pub(crate) struct OpenWatermark {
    /// Counts the writes that shortened the log.
    on_disk: DurableWatermark,
    generation: u64,
    shortening: bool,
}

impl OpenWatermark {
    pub(crate) fn new(on_disk: DurableWatermark) -> Self {
        Self { on_disk, generation: 0, shortening: false }
    }

    /// Call this before a write that shortens the log. `keep` is the last entry that certainly
    /// remains.
    pub(crate) fn begin_shortening<D: Disk>(
        &mut self,
        disk: &D,
        layout: &Layout,
        keep: (Index, Term),
    ) -> DiskResult<()> {
        self.generation += 1;
        self.shortening = true;
        if self.on_disk.last_index > keep.0 {
            self.on_disk.last_index = keep.0;
            self.on_disk.last_term = keep.1;
            disk.write_at(&layout.synced(), 0, &encode(&self.on_disk))?;
            disk.sync_file(&layout.synced())?;
        }
        Ok(())
    }

    /// Call this when that write is visible.
    pub(crate) fn end_shortening(&mut self) {
        self.shortening = false;
    }

    /// Returns a ticket for an fsync that starts now, or `None` while the log is being shortened.
    pub(crate) fn ticket(&self) -> Option<u64> {
        (!self.shortening).then_some(self.generation)
    }

    /// Call this after the fsync. Writes `watermark`, unless the log was shortened since `ticket`
    /// was taken.
    pub(crate) fn record<D: Disk>(
        &mut self,
        disk: &D,
        layout: &Layout,
        ticket: Option<u64>,
        watermark: DurableWatermark,
    ) -> DiskResult<()> {
        if ticket.is_some() && ticket == self.ticket() && watermark != self.on_disk {
            disk.write_at(&layout.synced(), 0, &encode(&watermark))?;
            self.on_disk = watermark;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mark_with_one_bit_flipped_is_not_one() {
        let watermark =
            DurableWatermark { ready_number: 3, last_index: 40, last_term: 5, term: 6, vote: 2 };
        let bytes = encode(&watermark);
        assert_eq!(decode(&bytes), Some(watermark));
        for bit in 0..bytes.len() * 8 {
            let mut bad = bytes.clone();
            bad[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(decode(&bad), None, "bit {bit}");
        }
    }
}
