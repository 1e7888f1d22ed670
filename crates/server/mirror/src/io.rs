//! The event loop for `object_store`. It has its own thread, so connections are served while the
//! mirror's thread reads an artifact. The mirror's thread blocks on it; no other part of the
//! program uses it.

use std::future::Future;
use std::thread::JoinHandle;
use std::time::Duration;

use tokio::runtime::{Builder, Handle};
use tokio::sync::{oneshot, watch};

use crate::failure::{Failure, cause};
use crate::limits::{BLOCKING_THREADS, STOP_MS};

/// The event loop and its thread. Dropping it ends them.
pub(crate) struct EventLoop {
    end: Option<oneshot::Sender<()>>,
    thread: Option<JoinHandle<()>>,
}

/// Runs futures on the event loop and blocks until they are done or the process is stopping.
#[derive(Clone)]
pub(crate) struct Io {
    handle: Handle,
    stopped: watch::Receiver<bool>,
}

impl EventLoop {
    /// Starts the thread. When `stopped` becomes true, all waits end.
    pub(crate) fn start(stopped: watch::Receiver<bool>) -> std::io::Result<(Self, Io)> {
        let runtime = Builder::new_current_thread()
            .enable_io()
            .enable_time()
            .max_blocking_threads(BLOCKING_THREADS)
            .thread_name("mirror-disk")
            .build()?;
        let io = Io { handle: runtime.handle().clone(), stopped };
        let (end, ended) = oneshot::channel::<()>();
        let body = move || {
            // Dropping the sender ends the loop.
            let _ = runtime.block_on(ended);
            runtime.shutdown_timeout(Duration::from_millis(STOP_MS));
        };
        let thread = std::thread::Builder::new().name("mirror-io".to_owned()).spawn(body)?;
        Ok((Self { end: Some(end), thread: Some(thread) }, io))
    }
}

impl Drop for EventLoop {
    fn drop(&mut self) {
        drop(self.end.take());
        if let Some(thread) = self.thread.take() {
            // A panic has already been logged.
            let _ = thread.join();
        }
    }
}

impl Io {
    /// Whether the process is stopping.
    pub(crate) fn is_stopping(&self) -> bool {
        *self.stopped.borrow()
    }

    /// Blocks until `work` is done. Drops it if the process is stopping.
    pub(crate) fn wait<T>(
        &self,
        work: impl Future<Output = object_store::Result<T>>,
    ) -> Result<T, Failure> {
        let mut stopped = self.stopped.clone();
        self.handle.block_on(async move {
            tokio::select! {
                biased;
                _ = stopped.wait_for(|over| *over) => Err(Failure::Stopped),
                done = work => done.map_err(|error| Failure::Store(cause(&error))),
            }
        })
    }

    /// Sleeps for `time`. Returns false if the process is stopping.
    pub(crate) fn pause(&self, time: Duration) -> bool {
        let pause = async {
            tokio::time::sleep(time).await;
            Ok(())
        };
        self.wait(pause).is_ok()
    }
}
