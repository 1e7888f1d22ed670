//! Uploads that can be resumed.
//!
//! When a stream breaks, its partial upload is kept for `RESUME_TIMEOUT`. A retry with the same
//! [`Key`] continues at the last byte received. The index is in memory only, so a restart discards
//! partial uploads.

use raftgrid_proto::limits::CHUNK_BYTES_MAX;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use raftgrid_replica::ports::{Callback, Upload, Uploaded};
use raftgrid_rpc::chunk::Sequence;
use slog::{Logger, warn};

use crate::failure::{Answer, invalid};
use crate::limits::RESUMABLE_UPLOADS_MAX;

/// SHA-256 over the sender and everything that the first chunk says about the upload.
pub(crate) type Key = [u8; 32];

/// How much of an upload this replica has.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Progress {
    Nothing,
    /// Its stream broke after this many bytes.
    Partial(u64),
    /// Its stream is open, or has broken and this replica hasn't noticed yet.
    Running,
}

/// An upload that is being received.
pub(crate) struct PartialUpload {
    upload: Box<dyn Upload>,
    sequence: Sequence,
    /// Whether the chunks have offsets and checksums.
    checked: bool,
    digest: Option<Vec<u8>>,
}

impl PartialUpload {
    pub(crate) fn new(
        upload: Box<dyn Upload>,
        bytes_max: u64,
        checked: bool,
        digest: Option<Vec<u8>>,
    ) -> Self {
        Self { upload, sequence: Sequence::new(bytes_max), checked, digest }
    }

    /// Returns the number of bytes received.
    pub(crate) fn received(&self) -> u64 {
        self.sequence.received()
    }

    /// Verifies a chunk and writes it.
    pub(crate) fn write(mut self, offset: u64, checksum: u32, data: &[u8]) -> Answer<Self> {
        if data.len() > CHUNK_BYTES_MAX {
            return Err(invalid(
                "data",
                format!("has {} bytes; a chunk has at most {CHUNK_BYTES_MAX}", data.len()),
            ));
        }
        self.sequence.chunk(offset, data, self.checked.then_some(checksum))?;
        self.upload.write(data)?;
        Ok(self)
    }

    /// Verifies the digest and makes the upload durable. Blocks.
    pub(crate) fn finish(self, done: Callback<Uploaded>) {
        self.upload.finish(self.digest, done);
    }
}

/// The partial uploads of this replica.
pub(crate) struct ResumableUploads {
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// Partial uploads, and when their streams broke.
    partial: BTreeMap<Key, (PartialUpload, Instant)>,
    /// The number of open streams by upload.
    streams: BTreeMap<Key, usize>,
}

/// Exists as long as a stream of an upload is open.
pub(crate) struct OpenStream {
    uploads: Arc<ResumableUploads>,
    key: Key,
}

impl Drop for OpenStream {
    fn drop(&mut self) {
        let mut state = self.uploads.state.lock();
        if let Some(count) = state.streams.get_mut(&self.key) {
            *count -= 1;
            if *count == 0 {
                state.streams.remove(&self.key);
            }
        }
    }
}

impl ResumableUploads {
    /// Starts a thread that deletes partial uploads after `timeout`. It ends when they are dropped.
    pub(crate) fn start(timeout: Duration, logger: &Logger) -> Arc<Self> {
        let uploads = Arc::new(Self { state: Mutex::default() });
        let watched = Arc::downgrade(&uploads);
        let expire = move || {
            while let Some(pause) = watched.upgrade().map(|uploads| uploads.delete_expired(timeout))
            {
                std::thread::sleep(pause);
            }
        };
        if let Err(error) =
            std::thread::Builder::new().name("upload-expiry".to_owned()).spawn(expire)
        {
            warn!(
                logger,
                "failed to start a thread, broken uploads do not expire";
                "error" => %error
            );
        }
        uploads
    }

    pub(crate) fn progress(&self, key: &Key) -> Progress {
        let state = self.state.lock();
        match state.partial.get(key) {
            Some((upload, _)) => Progress::Partial(upload.received()),
            None if state.streams.contains_key(key) => Progress::Running,
            None => Progress::Nothing,
        }
    }

    /// Notes that a stream of an upload begins.
    pub(crate) fn open_stream(self: &Arc<Self>, key: Key) -> OpenStream {
        *self.state.lock().streams.entry(key).or_default() += 1;
        OpenStream { uploads: self.clone(), key }
    }

    /// Returns the partial upload if it ends at `offset`.
    pub(crate) fn resume(&self, key: &Key, offset: u64) -> Option<PartialUpload> {
        let mut state = self.state.lock();
        let fits = state.partial.get(key).is_some_and(|(upload, _)| upload.received() == offset);
        fits.then(|| state.partial.remove(key)).flatten().map(|(upload, _)| upload)
    }

    /// Keeps an upload after its stream broke. Returns uploads that are no longer kept: dropping
    /// them deletes files, so do it on a thread that may block.
    #[must_use]
    pub(crate) fn keep(&self, key: Key, upload: PartialUpload) -> Vec<PartialUpload> {
        let mut state = self.state.lock();
        let mut dropped = Vec::new();
        dropped
            .extend(state.partial.insert(key, (upload, Instant::now())).map(|(upload, _)| upload));
        while state.partial.len() > RESUMABLE_UPLOADS_MAX {
            let oldest =
                state.partial.iter().min_by_key(|(_, (_, since))| *since).map(|(key, _)| *key);
            let Some((upload, _)) = oldest.and_then(|key| state.partial.remove(&key)) else {
                break;
            };
            dropped.push(upload);
        }
        dropped
    }

    /// Deletes the uploads that were not resumed in time. Returns the time until another can
    /// expire.
    fn delete_expired(&self, timeout: Duration) -> Duration {
        let mut state = self.state.lock();
        let (expired, kept): (BTreeMap<_, _>, BTreeMap<_, _>) = std::mem::take(&mut state.partial)
            .into_iter()
            .partition(|(_, (_, since))| since.elapsed() >= timeout);
        state.partial = kept;
        let oldest =
            state.partial.values().map(|(_, since)| since.elapsed()).max().unwrap_or_default();
        // Deleting files blocks, so unlock first.
        drop(state);
        drop(expired);
        timeout.saturating_sub(oldest)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use raftgrid_replica::ports::CallError;
    use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};

    struct FakeUpload {
        _exists: Sender<()>,
    }

    impl Upload for FakeUpload {
        fn write(&mut self, _data: &[u8]) -> Result<(), CallError> {
            Ok(())
        }
        fn finish(self: Box<Self>, _digest: Option<Vec<u8>>, _done: Callback<Uploaded>) {}
    }

    /// Keeps an upload. The channel closes when the upload is deleted.
    fn keep_one(uploads: &ResumableUploads) -> Receiver<()> {
        let (sender, receiver) = channel();
        let upload = PartialUpload::new(Box::new(FakeUpload { _exists: sender }), 1, true, None);
        assert!(uploads.keep([1; 32], upload).is_empty());
        receiver
    }

    #[test]
    fn broken_uploads_expire_by_themselves_and_not_before_their_time() {
        let logger = Logger::root(slog::Discard, slog::o!());
        let uploads = ResumableUploads::start(Duration::from_millis(10), &logger);
        for _ in 0..2 {
            assert_eq!(
                keep_one(&uploads).recv_timeout(Duration::from_secs(120)),
                Err(RecvTimeoutError::Disconnected)
            );
        }
        let day = Duration::from_secs(86_400);
        let patient = ResumableUploads::start(day, &logger);
        keep_one(&patient);
        patient.delete_expired(day);
        assert_eq!(patient.progress(&[1; 32]), Progress::Partial(0));
    }
}
