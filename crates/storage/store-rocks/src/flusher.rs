//! The thread `state-flush`, which requests flushes from RocksDB, so that the apply thread never
//! waits for one.
//!
//! Even a request that does not wait for the flush can block: RocksDB delays it while one more
//! level-0 file or full memtable would slow down writers. After a bulk load, this blocked the apply
//! thread for ten seconds.

use std::sync::Arc;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::thread::JoinHandle;

use parking_lot::Mutex;
use rocksdb::{DB, FlushOptions};

/// Owns the thread. Dropping it ends the thread, once a requested flush has started.
pub(crate) struct Flusher {
    /// Holds one request, which covers everything written until the thread takes it.
    requests: Option<SyncSender<()>>,
    /// Error of the last failed flush, until it is returned.
    failed: Arc<Mutex<Option<rocksdb::Error>>>,
    thread: Option<JoinHandle<()>>,
}

impl Flusher {
    /// Starts the thread. Fails only if the system cannot create it.
    pub(crate) fn start(db: Arc<DB>) -> std::io::Result<Self> {
        let (requests, queue) = sync_channel(1);
        let failed = Arc::new(Mutex::new(None));
        let failure = failed.clone();
        let body = move || run(&db, &queue, &failure);
        let thread = std::thread::Builder::new().name("state-flush".to_owned()).spawn(body)?;
        Ok(Self { requests: Some(requests), failed, thread: Some(thread) })
    }

    /// Requests a flush of everything written so far. Never blocks. Returns the error of an earlier
    /// flush, once.
    pub(crate) fn request(&self) -> Result<(), rocksdb::Error> {
        if let Some(error) = self.failed.lock().take() {
            return Err(error);
        }
        if let Some(requests) = &self.requests {
            // A waiting request covers this one.
            let _ = requests.try_send(());
        }
        Ok(())
    }
}

fn run(db: &DB, requests: &Receiver<()>, failed: &Mutex<Option<rocksdb::Error>>) {
    let mut options = FlushOptions::default();
    options.set_wait(false);
    for () in requests {
        if let Err(error) = db.flush_opt(&options) {
            *failed.lock() = Some(error);
        }
    }
}

impl Drop for Flusher {
    fn drop(&mut self) {
        drop(self.requests.take());
        if let Some(thread) = self.thread.take() {
            // If the thread panicked, it has already reported that.
            let _ = thread.join();
        }
    }
}
