//! Logs of tasks.

use std::cell::Cell;
use std::time::{Duration, Instant};

use futures::TryStreamExt;
use futures::executor::block_on;
use raftgrid_proto::v1::{LogChunk, StreamLogsRequest};
use raftgrid_rpc::methods::STREAM_LOGS;

use crate::call::Client;
use crate::error::ClientError;

impl Client {
    /// Like `read_logs`, from byte `offset` of one attempt on. Without `attempt`, it is the newest
    /// one, and `follow` also gives the later ones.
    pub fn stream_logs(
        &self,
        task_id: &str,
        attempt: Option<u32>,
        offset: u64,
        follow: bool,
        sink: &mut dyn FnMut(&LogChunk),
    ) -> Result<(), ClientError> {
        let task_id = task_id.to_owned();
        let attempt = attempt.unwrap_or(0);
        let request = StreamLogsRequest { task_id, attempt, offset, follow, ..Default::default() };
        self.read_logs(request, sink)
    }

    /// Passes each chunk of a task's log to `sink`, once and in order. If the connection breaks,
    /// the log continues at the same byte of the same attempt on another endpoint.
    pub fn read_logs(
        &self,
        mut request: StreamLogsRequest,
        sink: &mut dyn FnMut(&LogChunk),
    ) -> Result<(), ClientError> {
        let config = self.config();
        let patience = if request.follow { config.stream_timeout } else { config.timeout };
        // A log may be long or quiet, so only the time since the stream last worked is limited.
        let last_worked = Cell::new(Instant::now());
        let left = || patience.saturating_sub(last_worked.get().elapsed());
        self.retry_while(&left, |endpoint| {
            let began = Instant::now();
            let result = self.read_logs_once(endpoint, left(), &mut request, &mut |chunk| {
                sink(chunk);
                last_worked.set(Instant::now());
            });
            if request.follow && began.elapsed() > patience / 2 {
                last_worked.set(Instant::now());
            }
            result
        })
    }

    /// Moves `request` behind each chunk that it has passed on.
    fn read_logs_once(
        &self,
        endpoint: &str,
        timeout: Duration,
        request: &mut StreamLogsRequest,
        sink: &mut dyn FnMut(&LogChunk),
    ) -> Result<(), ClientError> {
        let failed = |error| ClientError::from_rpc(endpoint, error);
        let option = self.call_option(endpoint, timeout.max(Duration::from_millis(1)));
        let mut stream = self
            .stub(endpoint)
            .server_streaming(&STREAM_LOGS.method, request, option)
            .map_err(failed)?;
        while let Some(chunk) = block_on(stream.try_next()).map_err(failed)? {
            request.later_attempts |= request.attempt == 0 && request.follow;
            request.attempt = chunk.attempt;
            request.offset = chunk.offset + chunk.data.len() as u64;
            request.clear_tail();
            sink(&chunk);
        }
        Ok(())
    }
}
