//! Logs of tasks.

use futures::TryStreamExt;
use futures::executor::block_on;
use raftgrid_proto::v1::{LogChunk, StreamLogsRequest};
use raftgrid_rpc::methods::STREAM_LOGS;

use crate::call::Client;
use crate::error::ClientError;

impl Client {
    /// Passes the log of a task to `sink`, from byte `offset` on. With `follow`, it continues until
    /// the task has finished. If the connection breaks, the log continues at the same byte on
    /// another endpoint. Without `attempt`, it is the log of the newest attempt.
    ///
    /// If a chunk starts after the end of the previous one, the bytes in between are no longer
    /// kept.
    pub fn stream_logs(
        &self,
        task_id: &str,
        attempt: Option<u32>,
        offset: u64,
        follow: bool,
        sink: &mut dyn FnMut(&LogChunk),
    ) -> Result<(), ClientError> {
        let mut next = offset;
        // Following a log takes as long as the task; reading one takes as long as any call.
        let timeout = if follow { self.config().stream_timeout } else { self.config().timeout };
        self.retry(timeout, |endpoint, left| {
            let mut request = StreamLogsRequest::new();
            request.set_task_id(task_id.to_owned());
            request.set_offset(next);
            request.set_follow(follow);
            request.set_attempt(attempt.unwrap_or(0));
            let mut stream = self
                .stub(endpoint)
                .server_streaming(&STREAM_LOGS.method, &request, self.call_option(endpoint, left))
                .map_err(|error| ClientError::from_rpc(endpoint, error))?;
            while let Some(chunk) = block_on(stream.try_next())
                .map_err(|error| ClientError::from_rpc(endpoint, error))?
            {
                next = chunk.get_offset() + chunk.get_data().len() as u64;
                sink(&chunk);
            }
            Ok(())
        })
    }
}
