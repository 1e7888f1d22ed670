//! Remembers the chunks of a push. If the push doesn't fit, it deletes them.
//!
//! Otherwise they would fill the cluster for a day, and no job could store a checkpoint.

use parking_lot::Mutex;
use raftgrid_client::{Client, ClientError};
use raftgrid_os::parallel::try_map;
use raftgrid_trees::limits::WINDOW_MAX;
use raftgrid_trees::{Pace, TransferError};

#[derive(Default)]
pub(super) struct HeldChunks(Mutex<Vec<u64>>);

impl HeldChunks {
    /// Wraps `pace`, so that each chunk of the writer is added to this list.
    pub(super) fn following<'a>(&'a self, pace: &'a dyn Pace) -> impl Pace {
        Following { held: self, pace }
    }

    /// The cluster keeps the chunks that a tree needs. If it is unreachable, all others expire.
    pub(super) fn delete(&self, client: &Client) {
        let chunks = self.0.lock();
        // The newest go first, because a page keeps the chunks that were stored before it.
        let _ = try_map(chunks.iter().rev(), WINDOW_MAX, |chunk| {
            let error = client.delete_artifact(&chunk.to_string(), false).err();
            error.filter(ClientError::retryable).map_or(Ok(()), Err)
        });
    }
}

struct Following<'a> {
    held: &'a HeldChunks,
    pace: &'a dyn Pace,
}

impl Pace for Following<'_> {
    fn proceed(&self, bytes: u64) -> Result<(), TransferError> {
        self.pace.proceed(bytes)
    }

    fn note_chunk(&self, chunk: u64) {
        self.held.0.lock().push(chunk);
    }
}
