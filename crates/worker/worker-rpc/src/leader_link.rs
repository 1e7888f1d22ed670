//! The connection on which a worker sends its heartbeats and waits for tasks.
//!
//! A poll is always open, so pings would never stop, and those of a large fleet would keep the leader busy.
//! The heartbeats take their place: the poll follows them, and ends when one fails.

use std::time::Duration;

use futures::channel::oneshot;
use parking_lot::Mutex;
use raftgrid_client::{Client, ClientError};
use raftgrid_proto::v1::{HeartbeatRequest, HeartbeatResponse, PollTaskRequest, PollTaskResponse};
use raftgrid_rpc::methods::{HEARTBEAT, POLL_TASK};

use crate::limits::ATTEMPT_EXTRA;

/// Its methods take a client without pings. All must share their connections.
#[derive(Default)]
pub(crate) struct LeaderLink {
    /// The endpoint of the last poll. Dropping the sender ends the poll.
    poll: Mutex<Option<(String, oneshot::Sender<()>)>>,
    /// The endpoint that acknowledged the last heartbeat.
    answered: Mutex<Option<String>>,
}

impl LeaderLink {
    /// Makes one attempt. After it, the client prefers the leader, or after a failure another replica.
    pub(crate) fn heartbeat(
        &self,
        client: &Client,
        request: &HeartbeatRequest,
        timeout: Duration,
    ) -> Result<HeartbeatResponse, ClientError> {
        let endpoint = client.preferred();
        let answer = client.call_once(&HEARTBEAT, request, timeout);
        let before = std::mem::replace(&mut *self.answered.lock(), answer.is_ok().then(|| endpoint.clone()));
        match &answer {
            Ok(response) => {
                client.learn(response.get_endpoints());
                client.prefer_known(response.get_leader_address());
                self.poll.lock().take_if(|(polled, _)| *polled != client.preferred());
            }
            Err(error) => {
                // A proxy may have lost the connection. A new one is kept, because its handshake may take longer
                // than a heartbeat.
                if matches!(error, ClientError::Deadline(_)) && before.as_ref() == Some(&endpoint) {
                    client.reconnect(&endpoint);
                }
                self.end_poll();
            }
        }
        answer
    }

    pub(crate) fn poll(&self, client: &Client, request: &PollTaskRequest) -> Result<PollTaskResponse, ClientError> {
        let (end, ended) = oneshot::channel();
        // Under the lock, so that a heartbeat that changes the endpoint finds this poll.
        let mut poll = self.poll.lock();
        let endpoint = client.preferred();
        *poll = Some((endpoint.clone(), end));
        drop(poll);
        let timeout = Duration::from_millis(u64::from(request.get_wait_ms())) + ATTEMPT_EXTRA;
        client.call_until(&endpoint, &POLL_TASK, request, timeout, ended)
    }

    pub(crate) fn end_poll(&self) {
        self.poll.lock().take();
    }
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use raftgrid_client::ClientConfig;

    use super::*;

    #[test]
    fn a_failed_heartbeat_ends_the_poll_at_a_replica_that_hangs() {
        let stopped = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let address = stopped.local_addr().expect("it is bound").to_string();
        let client = Client::new(ClientConfig { pings: false, ..ClientConfig::new([address]) }).expect("valid");
        let link = LeaderLink::default();
        let error = std::thread::scope(|scope| {
            let poll = scope.spawn(|| link.poll(&client, &PollTaskRequest { wait_ms: 60_000, ..Default::default() }));
            while link.poll.lock().is_none() {
                std::thread::yield_now();
            }
            assert!(link.heartbeat(&client, &HeartbeatRequest::new(), Duration::from_millis(10)).is_err());
            poll.join().expect("no panic").expect_err("the replica never answers")
        });
        assert!(error.to_string().contains("the caller has ended the call"), "{error}");
    }
}
