//! Writes a fragment file, and computes its checksums on the way.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use raftgrid_os::digest::{Algorithm, Hasher};
use raftgrid_proto::limits::ARTIFACT_BYTES_MAX;

use crate::direct_writer::DirectWriter;
use crate::error::{FragmentError, io};
use crate::footer::{Footer, is_table_digest, table_digest};
use crate::limits::{BLOCK_BYTES, HASH_PIECE_BYTES};
use crate::medium::{Medium, MediumFile};
use crate::reader::FragmentReader;

/// A fragment that is being written. If it is dropped before `keep`, its file is deleted.
#[derive(Debug)]
pub struct FragmentWriter {
    medium: Arc<dyn Medium>,
    /// Empty for a file in memory.
    path: PathBuf,
    file: Arc<dyn MediumFile>,
    /// The file gets the digest that was announced, or else the first. Without any, it gets a table
    /// digest.
    hashes: Vec<Hasher>,
    /// Bytes that have been written and hashed without a gap from the start.
    total_bytes: u64,
    /// Bytes written beyond that, which `finish` hashes, and the end of the last of them.
    unhashed_bytes: u64,
    unhashed_end: u64,
    blocks: Vec<u32>,
    block_crc: u32,
    block_bytes: usize,
    /// Takes the appended bytes instead of `file`, until `finish`.
    direct: Option<DirectWriter>,
    /// Set by `finish`.
    footer: Option<Footer>,
    kept: bool,
}

impl FragmentWriter {
    /// `path` is empty for a file in memory.
    pub(crate) fn new(medium: Arc<dyn Medium>, path: PathBuf, file: Arc<dyn MediumFile>) -> Self {
        Self {
            medium,
            path,
            file,
            hashes: vec![Hasher::sha256()],
            total_bytes: 0,
            unhashed_bytes: 0,
            unhashed_end: 0,
            blocks: Vec::new(),
            block_crc: 0,
            block_bytes: 0,
            direct: None,
            footer: None,
            kept: false,
        }
    }

    /// Replaces SHA-256. Call it before the first write.
    pub fn hashed_with(mut self, algorithm: Algorithm) -> Self {
        self.hashes = vec![Hasher::new(algorithm)];
        self
    }

    /// Makes `finish` compute the kind of digest that a fragment needs: that of its `known` digest,
    /// or a table digest if the fragment is new. Call it before the first write.
    pub fn for_fragment(mut self, known: Option<&[u8; 32]>) -> Self {
        self.hashes = if known.is_none_or(is_table_digest) {
            Vec::new()
        } else {
            // A plain copy has the digest of its artifact, and may arrive before that one's row.
            vec![Hasher::sha256(), Hasher::blake3()]
        };
        self
    }

    /// Lets the bytes bypass the page cache, if the medium allows it. Call it before the first
    /// write.
    pub(crate) fn bypass_page_cache(&mut self) {
        self.direct = self.medium.open_direct(&self.path).and_then(DirectWriter::new);
    }

    /// Writes the bytes that `direct` still has, and all later ones, through the page cache.
    fn end_direct(&mut self) -> Result<(), FragmentError> {
        let Some(direct) = self.direct.take() else { return Ok(()) };
        direct.finish(self.file.as_ref()).map_err(io("write", &self.path))
    }

    /// Bytes written without a gap from the start.
    pub fn total_bytes(&self) -> u64 {
        self.total_bytes
    }

    pub(crate) fn is_in_memory(&self) -> bool {
        self.path.as_os_str().is_empty()
    }

    /// Appends `data`.
    pub fn write(&mut self, data: &[u8]) -> Result<(), FragmentError> {
        check_end(self.total_bytes, data)?;
        let written = match &mut self.direct {
            Some(direct) => direct.append(data, self.file.as_ref()),
            None => self.file.write_all_at(data, self.total_bytes),
        };
        written.map_err(io("write", &self.path))?;
        self.hash_next(data);
        Ok(())
    }

    /// Writes `data` at `offset`. Bytes that follow the previous ones are hashed at once; the
    /// others are read back in `finish`. Each byte must be written exactly once, and `finish`
    /// refuses a file with a gap.
    pub fn write_at(&mut self, offset: u64, data: &[u8]) -> Result<(), FragmentError> {
        if offset == self.total_bytes {
            return self.write(data);
        }
        check_end(offset, data)?;
        self.end_direct()?;
        self.file.write_all_at(data, offset).map_err(io("write", &self.path))?;
        self.unhashed_bytes += data.len() as u64;
        self.unhashed_end = self.unhashed_end.max(offset + data.len() as u64);
        Ok(())
    }

    fn hash_next(&mut self, data: &[u8]) {
        self.hashes.iter_mut().for_each(|hash| hash.update(data));
        self.total_bytes += data.len() as u64;
        let mut rest = data;
        while !rest.is_empty() {
            let take = rest.len().min(BLOCK_BYTES - self.block_bytes);
            self.block_crc = crc32c::crc32c_append(self.block_crc, &rest[..take]);
            self.block_bytes += take;
            rest = &rest[take..];
            if self.block_bytes == BLOCK_BYTES {
                self.end_block();
            }
        }
    }

    /// Hashes the bytes that were written out of order.
    fn hash_rest(&mut self) -> Result<(), FragmentError> {
        let missing = self.unhashed_end.saturating_sub(self.total_bytes);
        if missing != self.unhashed_bytes {
            let from = self.total_bytes;
            let to = self.unhashed_end;
            let given = self.unhashed_bytes;
            return Err(FragmentError::Refused(format!(
                "only {given} of the bytes {from}..{to} were written"
            )));
        }
        let mut piece = vec![0; missing.min(HASH_PIECE_BYTES as u64) as usize];
        while self.total_bytes < self.unhashed_end {
            let take = (self.unhashed_end - self.total_bytes).min(piece.len() as u64) as usize;
            self.file
                .read_exact_at(&mut piece[..take], self.total_bytes)
                .map_err(io("read", &self.path))?;
            self.hash_next(&piece[..take]);
        }
        self.unhashed_bytes = 0;
        Ok(())
    }

    /// Verifies the announced size and digest and writes the footer. Returns the digest of the
    /// data. Only `FragmentStore::keep` makes the file durable.
    pub fn finish(
        &mut self,
        total_bytes: Option<u64>,
        digest: Option<&[u8]>,
    ) -> Result<[u8; 32], FragmentError> {
        self.end_direct()?;
        self.hash_rest()?;
        if let Some(expected) = total_bytes.filter(|expected| *expected != self.total_bytes) {
            return Err(FragmentError::Refused(format!(
                "{} bytes instead of {expected}",
                self.total_bytes
            )));
        }
        if self.block_bytes > 0 {
            self.end_block();
        }
        let mut digests: Vec<[u8; 32]> = self.hashes.iter().map(Hasher::digest).collect();
        if digests.is_empty() {
            digests.push(table_digest(self.total_bytes, &self.blocks));
        }
        let is_announced = |found: &[u8; 32]| digest.is_none_or(|announced| announced == found);
        let Some(found) = digests.into_iter().find(is_announced) else {
            return Err(FragmentError::Refused(
                "its digest differs from the one announced".to_owned(),
            ));
        };
        let footer = Footer {
            total_bytes: self.total_bytes,
            digest: found,
            blocks: std::mem::take(&mut self.blocks),
        };
        self.file
            .write_all_at(&footer.encode(), self.total_bytes)
            .map_err(io("write", &self.path))?;
        self.footer = Some(footer);
        Ok(found)
    }

    /// Opens the finished file for reading. The reader remains valid when the writer and its file
    /// are gone.
    pub fn reader(&self) -> Result<FragmentReader, FragmentError> {
        let footer = self.footer.clone();
        let footer =
            footer.ok_or_else(|| FragmentError::Refused("it is not finished".to_owned()))?;
        Ok(FragmentReader::unnamed(self.path.clone(), self.file.clone(), footer))
    }

    /// Makes the content durable.
    pub(crate) fn sync(&self) -> Result<(), FragmentError> {
        self.file.sync().map_err(io("sync", &self.path))
    }

    /// Renames the file to `path`, where it remains.
    pub(crate) fn move_to(mut self, path: &Path) -> Result<(), FragmentError> {
        self.medium.rename(&self.path, path).map_err(io("rename to", path))?;
        self.kept = true;
        Ok(())
    }

    fn end_block(&mut self) {
        self.blocks.push(self.block_crc);
        self.block_crc = 0;
        self.block_bytes = 0;
    }
}

fn check_end(offset: u64, data: &[u8]) -> Result<(), FragmentError> {
    if offset.saturating_add(data.len() as u64) > ARTIFACT_BYTES_MAX {
        return Err(FragmentError::Refused(format!("more than {ARTIFACT_BYTES_MAX} bytes")));
    }
    Ok(())
}

impl Drop for FragmentWriter {
    fn drop(&mut self) {
        if !self.kept && !self.is_in_memory() {
            // Best effort. The next start deletes what remains, so the directory needs no sync.
            let _ = self.medium.remove_file(&self.path);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::FragmentStore;

    #[test]
    fn a_fragment_gets_the_kind_of_digest_that_is_known_of_it() {
        let root = tempfile::tempdir().unwrap();
        let store = FragmentStore::open(root.path()).unwrap();
        let finish = |mut writer: FragmentWriter, bytes: &[u8], known: Option<&[u8; 32]>| {
            writer.write(bytes).unwrap();
            writer.finish(None, known.map(|digest| &digest[..])).ok()
        };
        let fragment =
            |bytes: &[u8], known| finish(store.create().unwrap().for_fragment(known), bytes, known);
        let mut bytes = vec![7; BLOCK_BYTES + 1];
        let table = fragment(&bytes, None).unwrap();
        let sha256 = Hasher::sha256().digest_with(&bytes);
        assert_eq!(
            table,
            table_digest(bytes.len() as u64, &[crc32c::crc32c(&bytes[1..]), crc32c::crc32c(&[7])])
        );
        assert_eq!(
            [fragment(&bytes, Some(&table)), fragment(&bytes, Some(&sha256))],
            [Some(table), Some(sha256)]
        );
        let blake3 = Hasher::blake3().digest_with(&bytes);
        assert_eq!(fragment(&bytes, Some(&blake3)), Some(blake3));
        assert_eq!(finish(store.create().unwrap(), &bytes, Some(&blake3)), None);
        assert_eq!(
            finish(store.create().unwrap(), &bytes, Some(&table)),
            None,
            "an upload needs its SHA-256"
        );
        bytes[BLOCK_BYTES] ^= 1;
        assert_eq!([fragment(&bytes, Some(&table)), fragment(&bytes, Some(&sha256))], [None, None]);
    }
}
