//! Reads several files as one, such as the parts of an update.

use raftgrid_os::digest::{Algorithm, Hasher};

use crate::ports::{CallError, Download};

pub(crate) struct Joined<D>(pub Vec<D>);

impl<D: Download> Download for Joined<D> {
    fn total_bytes(&self) -> u64 {
        self.0.iter().map(D::total_bytes).sum()
    }

    /// For several files, it is the hash of their digests.
    fn digest(&self) -> [u8; 32] {
        match &self.0[..] {
            [only] => only.digest(),
            parts => Hasher::new(self.algorithm())
                .digest_with(parts.iter().map(D::digest).collect::<Vec<_>>().as_flattened()),
        }
    }

    fn algorithm(&self) -> Algorithm {
        self.0.first().map(D::algorithm).unwrap_or_default()
    }

    fn artifact_id(&self) -> u64 {
        self.0.first().map_or(0, D::artifact_id)
    }

    fn read_at(&mut self, offset: u64, buffer: &mut [u8]) -> Result<usize, CallError> {
        let mut start = 0;
        let mut done = 0;
        for part in &mut self.0 {
            let at = offset + done as u64;
            let end = start + part.total_bytes();
            if (start..end).contains(&at) && done < buffer.len() {
                done += part.read_at(at - start, &mut buffer[done..])?;
            }
            start = end;
        }
        Ok(done)
    }
}
