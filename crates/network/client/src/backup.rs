//! Downloads a snapshot of the replicated state for a backup.

use futures::TryStreamExt;
use futures::executor::block_on;
use raftgrid_proto::v1::{BackupChunk, BackupHead, BackupRequest, BarrierRequest};
use raftgrid_rpc::chunk::ChunkError;
use raftgrid_rpc::methods::{CLUSTER_BACKUP, CLUSTER_BARRIER};

use crate::call::Client;
use crate::error::ClientError;

/// Receives the files of a snapshot.
pub trait BackupTarget {
    /// A stream begins. Discard what an earlier one wrote.
    fn begin(&mut self, head: &BackupHead) -> std::io::Result<()>;
    /// Receives the next verified bytes of `file`. `last` marks the end of the file. Files come one
    /// after another.
    fn write(&mut self, file: &str, data: &[u8], last: bool) -> std::io::Result<()>;
}

impl Client {
    /// Downloads a snapshot that contains everything acknowledged before the call. If the stream
    /// breaks, the download starts again at another endpoint.
    pub fn backup(
        &self,
        target: &mut dyn BackupTarget,
        progress: &mut dyn FnMut(u64, u64),
    ) -> Result<BackupHead, ClientError> {
        let index =
            self.call(&CLUSTER_BARRIER, &BarrierRequest::new(), self.config().timeout)?.get_index();
        let request = BackupRequest { min_index: index, ..Default::default() };
        self.retry(self.config().stream_timeout, |endpoint, left| {
            let option = self.call_option(endpoint, left);
            let mut stream = self
                .bulk_stub(endpoint)
                .server_streaming(&CLUSTER_BACKUP.method, &request, option)
                .map_err(|error| ClientError::from_rpc(endpoint, error))?;
            let mut receiver =
                SnapshotReceiver { head: None, file: None, bytes: 0, complete: false };
            while let Some(chunk) = block_on(stream.try_next())
                .map_err(|error| ClientError::from_rpc(endpoint, error))?
            {
                receiver.write(chunk, target)?;
                progress(receiver.bytes, receiver.head.as_ref().map_or(0, |head| head.total_bytes));
            }
            match receiver.head {
                Some(head) if receiver.complete => Ok(head),
                _ => Err(ClientError::unavailable(
                    endpoint,
                    "the snapshot ends before its last chunk".to_owned(),
                )),
            }
        })
    }
}

/// Verifies one stream and writes its files.
struct SnapshotReceiver {
    head: Option<BackupHead>,
    /// The unfinished file and its size so far.
    file: Option<(String, u64)>,
    bytes: u64,
    complete: bool,
}

impl SnapshotReceiver {
    fn write(
        &mut self,
        mut chunk: BackupChunk,
        target: &mut dyn BackupTarget,
    ) -> Result<(), ClientError> {
        if self.head.is_none() {
            let head = chunk.take_head();
            target.begin(&head)?;
            self.head = Some(head);
        }
        let (name, received) = match self.file.take() {
            Some((file, received)) if file == chunk.get_file() => (file, received),
            Some((file, _)) => {
                return Err(ClientError::Internal(format!(
                    "the snapshot's file {} begins before {file} has ended",
                    chunk.get_file()
                )));
            }
            None => (chunk.take_file(), 0),
        };
        if chunk.get_offset() != received {
            return Err(ChunkError::Offset { got: chunk.get_offset(), expected: received }.into());
        }
        if crc32c::crc32c(chunk.get_data()) != chunk.get_crc32c() {
            return Err(ChunkError::Checksum(received).into());
        }
        target.write(&name, chunk.get_data(), chunk.get_last_of_file())?;
        let length = chunk.get_data().len() as u64;
        self.bytes += length;
        if !chunk.get_last_of_file() {
            self.file = Some((name, received + length));
        }
        self.complete = chunk.get_last() && self.file.is_none();
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Default)]
    struct Files(Vec<(String, Vec<u8>)>);

    impl BackupTarget for Files {
        fn begin(&mut self, _: &BackupHead) -> std::io::Result<()> {
            self.0.clear();
            Ok(())
        }
        fn write(&mut self, file: &str, data: &[u8], _: bool) -> std::io::Result<()> {
            match self.0.last_mut().filter(|(name, _)| name == file) {
                Some((_, have)) => have.extend_from_slice(data),
                None => self.0.push((file.to_owned(), data.to_vec())),
            }
            Ok(())
        }
    }

    fn chunk(file: &str, offset: u64, data: &[u8], last_of_file: bool, last: bool) -> BackupChunk {
        let mut chunk = BackupChunk::new();
        chunk.set_file(file.to_owned());
        chunk.set_offset(offset);
        chunk.set_data(data.to_vec());
        chunk.set_crc32c(crc32c::crc32c(data));
        chunk.set_last_of_file(last_of_file);
        chunk.set_last(last);
        chunk
    }

    #[test]
    fn files_are_reassembled_and_corrupt_or_misplaced_chunks_are_refused() {
        let new = || SnapshotReceiver { head: None, file: None, bytes: 0, complete: false };
        let mut receiver = new();
        let mut files = Files::default();
        for each in [
            chunk("a", 0, b"xy", false, false),
            chunk("a", 2, b"z", true, false),
            chunk("b", 0, b"", true, true),
        ] {
            assert!(!receiver.complete);
            receiver.write(each, &mut files).expect("good");
        }
        assert!(receiver.complete && receiver.bytes == 3);
        assert_eq!(files.0, [("a".to_owned(), b"xyz".to_vec()), ("b".to_owned(), Vec::new())]);
        let mut corrupt = chunk("a", 2, b"z", true, true);
        corrupt.set_data(b"q".to_vec());
        for bad in [corrupt, chunk("a", 3, b"z", true, true), chunk("b", 0, b"z", true, true)] {
            let mut receiver = new();
            receiver.write(chunk("a", 0, b"xy", false, false), &mut files).expect("good");
            assert!(receiver.write(bad, &mut files).is_err());
            assert!(!receiver.complete);
        }
    }
}
