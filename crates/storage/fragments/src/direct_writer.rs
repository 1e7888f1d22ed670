//! Appends to a file without the page cache (`O_DIRECT`), in pieces of one huge page.
//!
//! Most fragments are never read, and filling the page cache costs more processor time than their
//! checksums. A huge page is contiguous in memory, so a piece is one request to the disk.

use std::io::{ErrorKind, Result};
use std::ops::Range;
use std::sync::Arc;

use memmap2::{Advice, MmapMut};

use crate::limits::DIRECT_PIECE_BYTES;
use crate::medium::MediumFile;

#[derive(Debug)]
pub(crate) struct DirectWriter {
    file: Arc<dyn MediumFile>,
    memory: MmapMut,
    /// The part of `memory` with the bytes that aren't written yet. It starts at a huge page.
    piece: Range<usize>,
    /// Where these bytes belong in the file.
    offset: u64,
}

impl DirectWriter {
    /// `file` is from `Medium::open_direct`. Returns `None` if there is no memory.
    pub(crate) fn new(file: Arc<dyn MediumFile>) -> Option<Self> {
        let memory = MmapMut::map_anon(2 * DIRECT_PIECE_BYTES).ok()?;
        // Small pages work too, only more slowly.
        let _ = memory.advise(Advice::HugePage);
        let address = memory.as_ptr().addr();
        let start = address.next_multiple_of(DIRECT_PIECE_BYTES) - address;
        Some(Self { file, memory, piece: start..start, offset: 0 })
    }

    /// `cached` is the same file, opened in the usual way. It takes the pieces if the file system
    /// refuses direct writes.
    pub(crate) fn append(&mut self, mut data: &[u8], cached: &dyn MediumFile) -> Result<()> {
        while !data.is_empty() {
            let (now, later) = data.split_at(data.len().min(DIRECT_PIECE_BYTES - self.piece.len()));
            self.memory[self.piece.end..][..now.len()].copy_from_slice(now);
            self.piece.end += now.len();
            data = later;
            if self.piece.len() == DIRECT_PIECE_BYTES {
                let piece = &self.memory[self.piece.clone()];
                match self.file.write_all_at(piece, self.offset) {
                    Err(error) if error.kind() == ErrorKind::InvalidInput => {
                        cached.write_all_at(piece, self.offset)?
                    }
                    written => written?,
                }
                self.offset += DIRECT_PIECE_BYTES as u64;
                self.piece.end = self.piece.start;
            }
        }
        Ok(())
    }

    /// Writes the last bytes to `cached`, because they needn't fill a block.
    pub(crate) fn finish(self, cached: &dyn MediumFile) -> Result<()> {
        cached.write_all_at(&self.memory[self.piece], self.offset)
    }
}

#[cfg(test)]
mod tests {
    use parking_lot::Mutex;
    use raftgrid_base::SplitMix64;

    use super::*;
    use crate::FragmentStore;

    /// Records the offset and length of each write, or fails them all.
    #[derive(Debug, Default)]
    struct Recorder {
        writes: Mutex<Vec<(u64, usize)>>,
        error: Option<ErrorKind>,
    }

    impl MediumFile for Recorder {
        fn write_all_at(&self, data: &[u8], offset: u64) -> Result<()> {
            assert_eq!(data.as_ptr().addr() % DIRECT_PIECE_BYTES, 0);
            self.writes.lock().push((offset, data.len()));
            self.error.map_or(Ok(()), |kind| Err(kind.into()))
        }
        fn read_exact_at(&self, _: &mut [u8], _: u64) -> Result<()> {
            unreachable!("the test only writes")
        }
        fn length(&self) -> Result<u64> {
            unreachable!("the test only writes")
        }
        fn sync(&self) -> Result<()> {
            unreachable!("the test only writes")
        }
    }

    /// Appends two pieces and a quarter. Returns the direct writes and the others.
    fn writes(error: Option<ErrorKind>) -> Result<[Vec<(u64, usize)>; 2]> {
        let direct = Arc::new(Recorder { error, ..Recorder::default() });
        let cached = Recorder::default();
        let mut writer = DirectWriter::new(direct.clone()).expect("there is memory");
        (0..3).try_for_each(|_| writer.append(&vec![7; DIRECT_PIECE_BYTES * 3 / 4], &cached))?;
        writer.finish(&cached)?;
        let direct = direct.writes.lock().clone();
        Ok([direct, cached.writes.into_inner()])
    }

    #[test]
    fn whole_pieces_bypass_the_page_cache_if_the_file_system_allows_it() {
        const PIECE: usize = DIRECT_PIECE_BYTES;
        let all = [(0, PIECE), (PIECE as u64, PIECE), (2 * PIECE as u64, PIECE / 4)];
        assert_eq!(writes(None).unwrap(), [&all[..2], &all[2..]]);
        assert_eq!(writes(Some(ErrorKind::InvalidInput)).unwrap()[1], all);
        assert_eq!(
            writes(Some(ErrorKind::StorageFull)).unwrap_err().kind(),
            ErrorKind::StorageFull
        );
    }

    #[test]
    fn a_large_fragment_has_its_bytes_with_and_without_a_partial_piece() {
        let root = tempfile::tempdir().unwrap();
        let store = FragmentStore::open(root.path()).unwrap();
        for (id, length) in [(1, 3 * DIRECT_PIECE_BYTES), (2, 3 * DIRECT_PIECE_BYTES + 4_097)] {
            let bytes = SplitMix64::new(id).bytes(length);
            let mut writer = store.create_to_keep(length as u64).unwrap();
            bytes.chunks(700_001).for_each(|chunk| writer.write(chunk).unwrap());
            writer.finish(Some(length as u64), None).unwrap();
            store.keep(writer, id, 0).unwrap();
            assert!(store.open_fragment(id, 0).unwrap().read_all().unwrap() == bytes);
            store.remove(id).unwrap();
        }
    }
}
