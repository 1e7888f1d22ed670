//! Reads a fragment file, and verifies each block.

use std::path::PathBuf;
use std::sync::Arc;

use raftgrid_proto::limits::ARTIFACT_BYTES_MAX;

use crate::error::{FragmentError, io};
use crate::footer::{FIXED_BYTES, Footer, footer_bytes};
use crate::limits::BLOCK_BYTES;
use crate::medium::{Medium, MediumFile};

/// Opens a file as a fragment; see `FragmentStore::open_fragment`.
pub(crate) fn open_file(
    medium: &dyn Medium,
    path: PathBuf,
    artifact_id: u64,
    fragment: u64,
) -> Result<FragmentReader, FragmentError> {
    let file = match medium.open(&path) {
        Ok(file) => file,
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
            return Err(FragmentError::NotFound { artifact_id, fragment });
        }
        Err(error) => return Err(io("open", &path)(error)),
    };
    let length = file.length().map_err(io("read", &path))?;
    let rotten = || FragmentError::Corrupt { artifact_id, fragment };
    if length < FIXED_BYTES as u64 {
        return Err(rotten());
    }
    let mut tail = [0u8; FIXED_BYTES];
    file.read_exact_at(&mut tail, length - FIXED_BYTES as u64).map_err(io("read", &path))?;
    let total_bytes = Footer::total_bytes_of(&tail).map_err(|_| rotten())?;
    if total_bytes > ARTIFACT_BYTES_MAX || total_bytes + footer_bytes(total_bytes) != length {
        return Err(rotten());
    }
    let footer_length = usize::try_from(footer_bytes(total_bytes)).map_err(|_| rotten())?;
    let mut footer = vec![0; footer_length];
    file.read_exact_at(&mut footer, total_bytes).map_err(io("read", &path))?;
    let footer = Footer::decode(&footer).map_err(|_| rotten())?;
    Ok(FragmentReader { path, file, artifact_id, fragment, footer })
}

/// An open fragment.
#[derive(Debug)]
pub struct FragmentReader {
    path: PathBuf,
    file: Arc<dyn MediumFile>,
    artifact_id: u64,
    fragment: u64,
    footer: Footer,
}

impl FragmentReader {
    /// Opens a finished file that belongs to no artifact yet.
    pub(crate) fn unnamed(path: PathBuf, file: Arc<dyn MediumFile>, footer: Footer) -> Self {
        Self { path, file, artifact_id: 0, fragment: 0, footer }
    }

    pub fn total_bytes(&self) -> u64 {
        self.footer.total_bytes
    }

    /// SHA-256 of the data, or the table digest of an erasure-coded fragment.
    pub fn digest(&self) -> [u8; 32] {
        self.footer.digest
    }

    pub fn artifact_id(&self) -> u64 {
        self.artifact_id
    }

    /// Fills `buffer` with the bytes at `offset`. Returns fewer bytes only at the end. Verifies
    /// every block it reads.
    pub fn read_at(&self, offset: u64, buffer: &mut [u8]) -> Result<usize, FragmentError> {
        let wanted = (self.footer.total_bytes.saturating_sub(offset)).min(buffer.len() as u64);
        let wanted = usize::try_from(wanted).unwrap_or(buffer.len());
        let mut done = 0;
        let mut block = Vec::new();
        while done < wanted {
            let at = offset + done as u64;
            let number = at / BLOCK_BYTES as u64;
            let start = number * BLOCK_BYTES as u64;
            // Read a block directly into `buffer` if all of it is wanted.
            if at == start
                && (wanted - done) as u64
                    >= (self.footer.total_bytes - start).min(BLOCK_BYTES as u64)
            {
                done += self.block(number, &mut buffer[done..])?.len();
                continue;
            }
            block.resize(BLOCK_BYTES, 0);
            let data = self.block(number, &mut block)?;
            let skip = usize::try_from(at - number * BLOCK_BYTES as u64).unwrap_or(0);
            let take = (wanted - done).min(data.len() - skip);
            buffer[done..done + take].copy_from_slice(&data[skip..skip + take]);
            done += take;
        }
        Ok(wanted)
    }

    /// Reads and verifies every block.
    pub fn verify(&self) -> Result<(), FragmentError> {
        let mut block = vec![0; BLOCK_BYTES];
        (0..self.footer.total_bytes.div_ceil(BLOCK_BYTES as u64))
            .try_for_each(|number| self.block(number, &mut block).map(drop))
    }

    /// Returns all data, verified.
    pub fn read_all(&self) -> Result<Vec<u8>, FragmentError> {
        let mut data = vec![0; usize::try_from(self.footer.total_bytes).unwrap_or(usize::MAX)];
        self.read_at(0, &mut data)?;
        Ok(data)
    }

    fn block<'buffer>(
        &self,
        number: u64,
        buffer: &'buffer mut [u8],
    ) -> Result<&'buffer [u8], FragmentError> {
        let start = number * BLOCK_BYTES as u64;
        let length = (self.footer.total_bytes - start).min(BLOCK_BYTES as u64);
        let data = &mut buffer[..usize::try_from(length).unwrap_or(BLOCK_BYTES)];
        self.file.read_exact_at(data, start).map_err(io("read", &self.path))?;
        let expected =
            usize::try_from(number).ok().and_then(|number| self.footer.blocks.get(number));
        if expected != Some(&crc32c::crc32c(data)) {
            return Err(FragmentError::Corrupt {
                artifact_id: self.artifact_id,
                fragment: self.fragment,
            });
        }
        Ok(data)
    }
}
