//! Copies one artifact to the destination.
//!
//! Only missing objects are sent, the bytes first and the pointer last. The digest of the sent
//! bytes is compared with the artifact's row before the object becomes visible. So every pointer
//! leads to an object, and every object `blobs/SHA256` is complete.

use std::time::{Duration, Instant};

use sha2::{Digest, Sha256};

use crate::failure::Failure;
use crate::io::Io;
use crate::keys::Keys;
use crate::limits::{PART_BYTES, PARTS_MAX};
use crate::metrics::Metrics;
use crate::source::{Artifact, Body, Source};
use crate::store::Store;

/// Result of a successful copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CopyOutcome {
    Sent,
    /// The destination had everything already.
    Found,
}

/// Limits the rate of uploads by pausing after each part.
pub(crate) struct RateLimiter {
    bytes_per_second: u64,
    begun: Instant,
    bytes: u64,
}

impl RateLimiter {
    pub(crate) fn new(bytes_per_second: u64) -> Self {
        Self { bytes_per_second, begun: Instant::now(), bytes: 0 }
    }

    /// Counts sent bytes and pauses if they exceed the rate. Returns false if the process is
    /// stopping.
    fn sent(&mut self, bytes: u64, io: &Io) -> bool {
        self.bytes += bytes;
        if self.bytes_per_second == 0 {
            return !io.is_stopping();
        }
        let worth = Duration::from_secs_f64(self.bytes as f64 / self.bytes_per_second as f64);
        let took = self.begun.elapsed();
        if took < worth {
            return io.pause(worth.saturating_sub(took));
        }
        // Start again after a slow phase, so that it isn't followed by a burst.
        self.begun = Instant::now();
        self.bytes = 0;
        !io.is_stopping()
    }
}

pub(crate) struct Copier<'a> {
    pub source: &'a dyn Source,
    pub store: &'a Store,
    pub keys: &'a Keys,
    pub node: u64,
    pub io: &'a Io,
    pub metrics: &'a Metrics,
    pub pace: &'a mut RateLimiter,
}

/// Returns the size of the parts of an artifact. The last part may be smaller.
fn part_bytes(total_bytes: u64) -> u64 {
    PART_BYTES.max(total_bytes.div_ceil(PARTS_MAX))
}

impl Copier<'_> {
    /// Sends the objects that are missing.
    pub(crate) fn copy(&mut self, artifact: &Artifact) -> Result<CopyOutcome, Failure> {
        if let Some(digest) = &artifact.digest {
            return self.copy_missing(artifact, digest);
        }
        // Only a read of all bytes gives the digest, and each new leader asks again.
        if self.store.size(&self.keys.pointer(artifact))?.is_some() {
            return Ok(CopyOutcome::Found);
        }
        let mut body = self.source.open(artifact.artifact_id).map_err(Failure::of_artifact)?;
        let digest = self.sha256_of(&mut *body)?;
        let total_bytes = body.total_bytes();
        drop(body);
        self.copy_missing(&Artifact { total_bytes, ..artifact.clone() }, &digest)
    }

    fn copy_missing(
        &mut self,
        artifact: &Artifact,
        digest: &[u8; 32],
    ) -> Result<CopyOutcome, Failure> {
        let blob = self.keys.blob(digest);
        let pointer = self.keys.pointer(artifact);
        let mut copied = CopyOutcome::Found;
        if self.store.size(&blob)? != Some(artifact.total_bytes) {
            let body = self.source.open(artifact.artifact_id).map_err(Failure::of_artifact)?;
            self.send(artifact, digest, body)?;
            copied = CopyOutcome::Sent;
        }
        if self.store.size(&pointer)?.is_none() {
            self.store.put(&pointer, self.keys.pointer_text(artifact, digest))?;
            copied = CopyOutcome::Sent;
        }
        Ok(copied)
    }

    fn sha256_of(&self, body: &mut dyn Body) -> Result<[u8; 32], Failure> {
        let total_bytes = body.total_bytes();
        let mut hash = Sha256::new();
        for at in (0..total_bytes).step_by(PART_BYTES as usize) {
            hash.update(read(body, at, PART_BYTES.min(total_bytes - at))?);
            self.check_leader()?;
        }
        Ok(hash.finalize().into())
    }

    fn send(
        &mut self,
        artifact: &Artifact,
        digest: &[u8; 32],
        mut body: Box<dyn Body>,
    ) -> Result<(), Failure> {
        let blob = self.keys.blob(digest);
        let total = artifact.total_bytes;
        let size = part_bytes(total);
        if total <= size {
            let bytes = read(&mut *body, 0, total)?;
            check_digest(digest, Sha256::digest(&bytes).into())?;
            self.check_leader()?;
            self.store.put(&blob, bytes)?;
            return self.count_sent(total);
        }
        let note = self.keys.upload(digest, self.node);
        let mut parts = self.store.begin(&blob, &note)?;
        let mut hash = Sha256::new();
        let sent = (0..total.div_ceil(size)).try_for_each(|number| {
            let at = number * size;
            let bytes = read(&mut *body, at, size.min(total - at))?;
            hash.update(&bytes);
            // Reading may have taken long.
            self.check_leader()?;
            let length = bytes.len() as u64;
            self.store.part(&mut parts, bytes)?;
            self.count_sent(length)
        });
        let whole = sent.and_then(|()| check_digest(digest, hash.finalize().into()));
        match whole.and_then(|()| self.store.complete(&mut parts)) {
            Ok(()) => Ok(()),
            Err(failure) => {
                self.store.abort(parts);
                Err(failure)
            }
        }
    }

    fn count_sent(&mut self, bytes: u64) -> Result<(), Failure> {
        self.metrics.sent_bytes.inc_by(bytes);
        if !self.pace.sent(bytes, self.io) {
            return Err(Failure::Stopped);
        }
        self.check_leader()
    }

    fn check_leader(&self) -> Result<(), Failure> {
        if self.source.leads() { Ok(()) } else { Err(Failure::Stopped) }
    }
}

/// Reads exactly `length` bytes from `offset` on.
fn read(body: &mut dyn Body, offset: u64, length: u64) -> Result<Vec<u8>, Failure> {
    let length = usize::try_from(length)
        .map_err(|_| Failure::Artifact("a part does not fit into memory".to_owned()))?;
    let mut bytes = vec![0; length];
    let mut got = 0;
    while got < length {
        match body.read_at(offset + got as u64, &mut bytes[got..]).map_err(Failure::of_artifact)? {
            0 => {
                return Err(Failure::Artifact(format!(
                    "the artifact ends unexpectedly at byte {}",
                    offset + got as u64
                )));
            }
            more => got += more,
        }
    }
    Ok(bytes)
}

fn check_digest(expected: &[u8; 32], found: [u8; 32]) -> Result<(), Failure> {
    if found == *expected {
        Ok(())
    } else {
        Err(Failure::Artifact("the SHA-256 of the bytes doesn't match the artifact's".to_owned()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_number_and_size_of_parts_are_bounded() {
        for total in [0, 1, PART_BYTES, PART_BYTES + 1, PART_BYTES * PARTS_MAX] {
            assert_eq!(part_bytes(total), PART_BYTES, "{total}");
        }
        for total in [PART_BYTES * PARTS_MAX + 1, 5 << 40] {
            assert!(total.div_ceil(part_bytes(total)) <= PARTS_MAX, "{total}");
        }
    }
}
