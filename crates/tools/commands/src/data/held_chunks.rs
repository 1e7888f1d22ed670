//! Remembers the chunks of a push, so that one that doesn't fit can give their space back.
//!
//! The cluster would keep them for a day, and no job could store a checkpoint until then.

use parking_lot::Mutex;
use raftgrid_client::{Client, ClientError};
use raftgrid_os::parallel::try_map;
use raftgrid_trees::limits::WINDOW_MAX;
use raftgrid_trees::{Pace, TransferError};

#[derive(Default)]
pub(super) struct HeldChunks(Mutex<Vec<u64>>);

impl HeldChunks {
    /// Returns the pace for a writer whose chunks it remembers.
    pub(super) fn following<'a>(&'a self, pace: &'a dyn Pace) -> impl Pace {
        Following { held: self, pace }
    }

    /// The cluster refuses to delete those that a tree has. After an outage, the rest expires.
    pub(super) fn delete(&self, client: &Client) {
        let chunks = self.0.lock();
        // Pages come last, and keep other chunks.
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
