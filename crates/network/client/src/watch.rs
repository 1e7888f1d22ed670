//! Watches a job across lost connections: changes arrive in order, each of them once.

use std::time::{Duration, Instant};

use futures::TryStreamExt;
use futures::executor::block_on;
use raftgrid_proto::v1::{WatchJobRequest, WatchJobResponse};
use raftgrid_rpc::grpcio::ClientSStreamReceiver;
use raftgrid_rpc::methods::WATCH_JOB;

use crate::call::{Client, Pauses};
use crate::error::ClientError;

/// A stream that fails sooner than this was probably refused.
const HEALTHY_AFTER: Duration = Duration::from_secs(1);

/// The changes of one job; see `Client::watch_job`.
pub struct JobWatch {
    client: Client,
    job_id: String,
    position: u64,
    stream: Option<(String, ClientSStreamReceiver<WatchJobResponse>)>,
    finished: bool,
}

impl JobWatch {
    pub(crate) fn new(client: Client, job_id: String, from_position: u64) -> Self {
        Self { client, job_id, position: from_position, stream: None, finished: false }
    }

    /// Returns the position of the last change that the iterator returned.
    pub fn position(&self) -> u64 {
        self.position
    }

    fn open(&mut self) -> Result<(), ClientError> {
        let request = WatchJobRequest {
            job_id: self.job_id.clone(),
            from_position: self.position,
            ..Default::default()
        };
        let endpoint = self.client.preferred();
        let option = self.client.call_option(&endpoint, self.client.config().stream_timeout);
        let stream = self
            .client
            .stub(&endpoint)
            .server_streaming(&WATCH_JOB.method, &request, option)
            .map_err(|error| ClientError::from_rpc(&endpoint, error))?;
        self.stream = Some((endpoint, stream));
        Ok(())
    }

    /// Returns the next message, or `None` if the server ended the stream.
    fn receive(&mut self) -> Result<Option<WatchJobResponse>, ClientError> {
        if self.stream.is_none() {
            self.open()?;
        }
        let (endpoint, stream) = self.stream.as_mut().expect("opened above");
        block_on(stream.try_next()).map_err(|error| ClientError::from_rpc(endpoint, error))
    }

    fn close(&mut self, error: &ClientError) {
        if let Some((endpoint, _)) = self.stream.take() {
            self.client.note_failure(&endpoint, error);
        }
    }
}

impl Iterator for JobWatch {
    type Item = Result<WatchJobResponse, ClientError>;

    fn next(&mut self) -> Option<Self::Item> {
        let mut started = Instant::now();
        let mut pauses = Pauses::default();
        while !self.finished {
            let asked = Instant::now();
            match self.receive() {
                Ok(Some(message)) if message.get_compacted() => {
                    self.stream = None;
                    self.finished = true;
                    return Some(Err(ClientError::Compacted));
                }
                // A server may repeat the change from which the watch resumes.
                Ok(Some(message))
                    if self.position != 0 && message.get_position() <= self.position =>
                {
                    self.finished = message.get_job().get_phase().is_over();
                }
                Ok(Some(message)) => {
                    self.position = message.get_position();
                    self.finished = message.get_job().get_phase().is_over();
                    return Some(Ok(message));
                }
                // The stream ended before the job, because the server shuts down or the stream's
                // timeout has passed.
                Ok(None) => {
                    self.close(&ClientError::unavailable(
                        "",
                        "the server ended the watch".to_owned(),
                    ));
                    std::thread::sleep(pauses.next());
                }
                Err(error) if error.retryable() => {
                    self.close(&error);
                    // A round can take hours, so the time on a healthy stream doesn't count. A
                    // failed connection can take long too, but then `get_job` also fails.
                    if asked.elapsed() > HEALTHY_AFTER && self.client.get_job(&self.job_id).is_ok()
                    {
                        started = Instant::now();
                    }
                    if started.elapsed().saturating_add(error.retry_after())
                        > self.client.config().timeout
                    {
                        return Some(Err(error));
                    }
                    std::thread::sleep(
                        pauses.next().min(Duration::from_millis(200)).max(error.retry_after()),
                    );
                }
                Err(error) => {
                    self.finished = true;
                    return Some(Err(error));
                }
            }
        }
        None
    }
}
