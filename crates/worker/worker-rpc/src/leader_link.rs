//! The connection on which a worker sends its heartbeats and waits for tasks.
//!
//! A poll is always open, so pings would never stop, and those of a large fleet would keep the
//! leader busy. The heartbeats take their place: the poll follows them, and ends when one fails.
//!
//! A leader without power answers nothing. So while a heartbeat is late, the worker asks the other
//! replicas whether they have elected a new one. A slow leader loses nothing by these questions.

use std::time::Duration;

use futures::channel::oneshot;
use parking_lot::Mutex;
use raftgrid_client::{Client, ClientError};
use raftgrid_proto::v1::{
    HeartbeatRequest, HeartbeatResponse, LeaderRequest, PollTaskRequest, PollTaskResponse,
};
use raftgrid_rpc::methods::{CLUSTER_LEADER, HEARTBEAT, POLL_TASK};

use crate::limits::{ATTEMPT_EXTRA, LATE_AFTER_CHECKS};

/// Its methods take a client without pings. All must share their connections.
#[derive(Default)]
pub(crate) struct LeaderLink(Mutex<State>);

#[derive(Default)]
struct State {
    /// The endpoint of the last poll. Dropping the sender ends the poll.
    poll: Option<(String, oneshot::Sender<()>)>,
    /// The last endpoint that acknowledged a heartbeat, until one fails there. Polls go to it,
    /// because the leader's own address may not be reachable from here.
    answered: Option<String>,
    /// The address of the newest known leader, and the highest term that a replica has named.
    leader: String,
    term: u64,
    /// As in `HeartbeatResponse`. `None`: it asks no other replica.
    check_interval: Option<Duration>,
    /// A leader that was late, and has lost its office.
    replaced: Option<String>,
}

impl LeaderLink {
    /// Makes one attempt. After it, the client prefers the leader, or after a failure another
    /// replica.
    pub(crate) fn heartbeat(
        &self,
        client: &Client,
        request: &HeartbeatRequest,
        timeout: Duration,
    ) -> Result<HeartbeatResponse, ClientError> {
        let endpoint = client.preferred();
        let answer = self.send(client, &endpoint, request, timeout);
        let mut state = self.0.lock();
        let has_answered_before =
            state.answered.take_if(|answered| *answered == endpoint).is_some();
        match &answer {
            Ok(response) => {
                client.learn(response.get_endpoints());
                client.prefer_known(response.get_leader_address());
                // No heartbeat watches over a poll elsewhere. It usually ends by itself before the
                // second one.
                state.poll.take_if(|(polled, _)| has_answered_before && *polled != endpoint);
                state.answered = Some(endpoint);
                state.leader.clone_from(&response.leader_address);
                let check_ms = Some(response.leader_check_ms).filter(|ms| *ms > 0);
                state.check_interval = check_ms.map(|ms| Duration::from_millis(ms.into()));
            }
            Err(error) => {
                // A proxy may have lost the connection. A new one is kept, because its handshake
                // may take longer than a heartbeat.
                if has_answered_before && matches!(error, ClientError::Deadline(_)) {
                    client.reconnect(&endpoint);
                }
                state.poll.take_if(|(polled, _)| *polled == endpoint);
            }
        }
        answer
    }

    /// Returns a leader that was late and has been replaced, once.
    pub(crate) fn take_replaced(&self) -> Option<String> {
        self.0.lock().replaced.take()
    }

    fn send(
        &self,
        client: &Client,
        endpoint: &str,
        request: &HeartbeatRequest,
        timeout: Duration,
    ) -> Result<HeartbeatResponse, ClientError> {
        let interval = self.0.lock().check_interval;
        let mut turns = 0..;
        let mut has_new_leader = false;
        let pause = || {
            let Some(interval) = interval else { return Some(timeout) };
            let late = interval * LATE_AFTER_CHECKS;
            let Some(turn @ 1..) = turns.next() else { return Some(late) };
            has_new_leader = self.find_new_leader(client, turn, late.min(timeout)).is_some();
            (!has_new_leader).then_some(interval)
        };
        let answer = client.call_while(endpoint, &HEARTBEAT, request, timeout, pause);
        answer.inspect_err(|error| {
            if !has_new_leader {
                client.note_failure(endpoint, error);
            }
        })
    }

    /// Asks one replica. If it names a new leader, the client prefers that.
    fn find_new_leader(&self, client: &Client, turn: usize, timeout: Duration) -> Option<()> {
        let old = self.0.lock().leader.clone();
        let mut others = client.endpoints();
        others.retain(|endpoint| *endpoint != old);
        let asked = others.get(turn.checked_rem(others.len())?)?;
        let new = client.call_on(asked, &CLUSTER_LEADER, &LeaderRequest::new(), timeout).ok()?;
        let mut state = self.0.lock();
        if new.address.is_empty() || new.address == old || new.term <= state.term {
            return None;
        }
        // The leader's own address may not be reachable from here.
        client.prefer_known(asked);
        client.prefer_known(&new.address);
        state.leader = new.address;
        state.term = new.term;
        state.replaced = Some(old);
        Some(())
    }

    pub(crate) fn poll(
        &self,
        client: &Client,
        request: &PollTaskRequest,
    ) -> Result<PollTaskResponse, ClientError> {
        let (end, ended) = oneshot::channel();
        let mut state = self.0.lock();
        let endpoint = state.answered.clone().unwrap_or_else(|| client.preferred());
        state.poll = Some((endpoint.clone(), end));
        drop(state);
        let timeout = Duration::from_millis(u64::from(request.get_wait_ms())) + ATTEMPT_EXTRA;
        client.call_until(&endpoint, &POLL_TASK, request, timeout, ended)
    }

    pub(crate) fn end_poll(&self) {
        self.0.lock().poll.take();
    }
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use grpcio::{RpcContext, UnarySink};
    use raftgrid_client::ClientConfig;
    use raftgrid_proto::v1::LeaderResponse;
    use raftgrid_rpc::serve::{Handlers, listen};

    use super::*;

    fn reply<T>(ctx: &RpcContext<'_>, sink: UnarySink<T>, response: T) {
        let sent = sink.success(response);
        ctx.spawn(async move {
            let _ = sent.await;
        });
    }

    #[test]
    fn polls_go_through_a_follower_if_the_leader_is_not_reachable() {
        let leader = "127.0.0.1:1";
        let follower = Handlers::new()
            .unary(&HEARTBEAT, move |ctx, _, sink| {
                reply(
                    &ctx,
                    sink,
                    HeartbeatResponse { leader_address: leader.to_owned(), ..Default::default() },
                );
            })
            .unary(&POLL_TASK, |ctx, _, sink| reply(&ctx, sink, PollTaskResponse::new()));
        let env = raftgrid_rpc::environment("test");
        let (_server, port) =
            listen(&env, "127.0.0.1:0", vec![follower.build()]).expect("a free port");
        let client =
            Client::new(ClientConfig::new([format!("127.0.0.1:{port}"), leader.to_owned()]))
                .expect("valid");
        let link = LeaderLink::default();
        for is_answered in [true, false, true] {
            assert_eq!(
                link.heartbeat(&client, &HeartbeatRequest::new(), Duration::from_secs(60)).is_ok(),
                is_answered
            );
            link.poll(&client, &PollTaskRequest { wait_ms: 60_000, ..Default::default() })
                .expect("it is answered");
        }
    }

    #[test]
    fn a_late_heartbeat_ends_when_another_replica_names_a_new_leader() {
        let stopped = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let old = stopped.local_addr().expect("it is bound").to_string();
        let follower = Handlers::new().unary(&CLUSTER_LEADER, |ctx, _, sink| {
            let address = "127.0.0.1:1".to_owned();
            reply(&ctx, sink, LeaderResponse { address, term: 2, ..Default::default() });
        });
        let env = raftgrid_rpc::environment("test");
        let (_server, port) =
            listen(&env, "127.0.0.1:0", vec![follower.build()]).expect("a free port");
        let other = format!("127.0.0.1:{port}");
        let config =
            ClientConfig { pings: false, ..ClientConfig::new([old.clone(), other.clone()]) };
        let client = Client::new(config).expect("valid");
        let check_interval = Some(Duration::from_millis(100));
        let state = State { leader: old.clone(), check_interval, ..State::default() };
        let link = LeaderLink(Mutex::new(state));
        let error = link.heartbeat(&client, &HeartbeatRequest::new(), Duration::from_secs(600));
        assert!(error.expect_err("it is silent").to_string().contains("has ended the call"));
        assert_eq!((client.preferred(), link.take_replaced()), (other, Some(old)));
    }

    #[test]
    fn a_failed_heartbeat_ends_the_poll_at_a_replica_that_hangs() {
        let stopped = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let address = stopped.local_addr().expect("it is bound").to_string();
        let client = Client::new(ClientConfig { pings: false, ..ClientConfig::new([address]) })
            .expect("valid");
        let link = LeaderLink::default();
        let error = std::thread::scope(|scope| {
            let poll = scope.spawn(|| {
                link.poll(&client, &PollTaskRequest { wait_ms: 60_000, ..Default::default() })
            });
            while link.0.lock().poll.is_none() {
                std::thread::yield_now();
            }
            assert!(
                link.heartbeat(&client, &HeartbeatRequest::new(), Duration::from_millis(10))
                    .is_err()
            );
            poll.join().expect("no panic").expect_err("the replica never answers")
        });
        assert!(error.to_string().contains("the caller has ended the call"), "{error}");
    }
}
