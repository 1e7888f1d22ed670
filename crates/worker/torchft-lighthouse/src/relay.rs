//! Passes heartbeats and requests to the leader.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures::channel::oneshot;
use parking_lot::{Condvar, Mutex};
use raftgrid_client::{CallStreams, Client, ClientError};
use raftgrid_proto::torchft::QuorumMember;
use raftgrid_proto::v1::{FormedQuorum, PollQuorumRequest, PollQuorumResponse, QuorumRequest};
use raftgrid_rpc::methods::{QUORUM_POLL, QUORUM_POLL_STREAM};
use raftgrid_torchft_quorum::Session;
use slog::{Logger, info, warn};

use crate::heartbeats::Heartbeats;

/// Pause between two polls with heartbeats. They also make the leader look at its timeouts.
const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(100);
/// Pause between two attempts to find the leader.
const RETRY_PAUSE: Duration = Duration::from_millis(5);
/// Timeout of a poll with heartbeats. After it, all polls try the next replica.
const HEARTBEAT_POLL_TIMEOUT: Duration = Duration::from_secs(1);
/// Failed attempts in a row after which the log says so. An election takes fewer.
const QUIET_FAILURES: u64 = 200;
/// Failed attempts after which the waiting calls try again.
const FAILURES_PER_WAKE: u64 = 20;

pub(crate) struct Relay {
    pub(crate) logger: Logger,
    client: Client,
    /// For the polls with a request.
    streams: CallStreams<PollQuorumRequest, PollQuorumResponse>,
    /// Has the name and the settings.
    template: PollQuorumRequest,
    endpoint: u64,
    sequence: AtomicU64,
    session: Mutex<Session>,
    heartbeats: Mutex<Heartbeats>,
    /// Calls that failed in their last attempt. They try again when a heartbeat has found the
    /// leader.
    stalled: Mutex<Vec<oneshot::Sender<()>>>,
    has_stalled: Condvar,
}

impl Relay {
    pub(crate) fn new(client: Client, template: PollQuorumRequest, logger: Logger) -> Self {
        Self {
            logger,
            streams: CallStreams::new(client.clone(), &QUORUM_POLL_STREAM),
            client,
            template,
            endpoint: uuid::Uuid::new_v4().as_u64_pair().1,
            sequence: AtomicU64::new(1),
            session: Mutex::default(),
            heartbeats: Mutex::default(),
            stalled: Mutex::default(),
            has_stalled: Condvar::new(),
        }
    }

    pub(crate) fn hear(&self, id: String) {
        self.heartbeats.lock().hear(id);
    }

    /// Returns the poll for all attempts of a new call.
    pub(crate) fn new_call(&self, member: QuorumMember) -> PollQuorumRequest {
        let endpoint = self.endpoint;
        let sequence = self.sequence.fetch_add(1, Ordering::Relaxed);
        let mut poll = self.template.clone();
        poll.set_request(QuorumRequest {
            endpoint,
            sequence,
            member: Some(member).into(),
            ..QuorumRequest::default()
        });
        poll
    }

    /// Makes one attempt. `None`: there is no quorum yet.
    pub(crate) async fn poll(
        &self,
        poll: &mut PollQuorumRequest,
    ) -> Result<Option<FormedQuorum>, ClientError> {
        self.heartbeats.lock().note_request(&poll.get_request().get_member().replica_id);
        self.session.lock().prepare(poll);
        let response = self.streams.call_once(poll.clone()).await?;
        let quorum = self.session.lock().accept(poll, response);
        if quorum.is_some() {
            self.heartbeats.lock().note_quorum();
        }
        Ok(quorum)
    }

    /// Makes one attempt. Its timeout also protects the polls on streams, which have none.
    fn poll_with_heartbeats(&self, ids: &BTreeSet<String>) -> Result<(), ClientError> {
        let mut poll = self.template.clone();
        poll.heartbeats = ids.iter().cloned().collect();
        self.session.lock().prepare(&mut poll);
        let response = self.client.call_once(&QUORUM_POLL, &poll, HEARTBEAT_POLL_TIMEOUT);
        self.streams.end_others();
        let response = response?;
        self.session.lock().accept(&poll, response);
        Ok(())
    }

    /// Makes the thread for heartbeats look for the leader soon, and waits until it has found one.
    pub(crate) async fn next_heartbeat(&self) {
        let (sender, receiver) = oneshot::channel();
        self.stalled.lock().push(sender);
        self.has_stalled.notify_one();
        let _ = receiver.await;
    }

    /// Never returns. Also polls without heartbeats, because a new leader needs this endpoint's
    /// quorum.
    pub(crate) fn send_heartbeats(&self) {
        let mut failures = 0_u64;
        loop {
            let due = self.heartbeats.lock().take_due();
            if due.is_none() && self.stalled.lock().is_empty() {
                self.pause(true);
                continue;
            }
            let ids = due.unwrap_or_default();
            let outcome = self.poll_with_heartbeats(&ids);
            let has_leader = outcome.is_ok();
            let is_searching = matches!(outcome, Err(ClientError::Unavailable { .. }));
            match outcome {
                Ok(_) if failures >= QUIET_FAILURES => {
                    info!(self.logger, "the leader answers again")
                }
                Err(error) if failures + 1 == QUIET_FAILURES => {
                    warn!(
                        self.logger,
                        "failed to send heartbeats; trying again";
                        "cause" => %error
                    );
                }
                _ => {}
            }
            failures = if has_leader { 0 } else { failures + 1 };
            // Calls also try again without a leader: they must learn that the cluster refuses them,
            // or that their caller has left.
            if !is_searching || failures.is_multiple_of(FAILURES_PER_WAKE) {
                let stalled = std::mem::take(&mut *self.stalled.lock());
                for call in stalled {
                    let _ = call.send(());
                }
            }
            let has_arrived = has_leader && self.session.lock().is_established();
            if !has_arrived {
                ids.into_iter().for_each(|id| self.hear(id));
            }
            // A new leader has only returned its term. It forms no quorum without these heartbeats.
            if has_arrived || !has_leader {
                self.pause(has_arrived || failures > QUIET_FAILURES);
            }
        }
    }

    /// A long pause ends early if a call needs the leader.
    fn pause(&self, is_long: bool) {
        std::thread::sleep(RETRY_PAUSE);
        let mut stalled = self.stalled.lock();
        if is_long && stalled.is_empty() {
            self.has_stalled.wait_for(&mut stalled, HEARTBEAT_INTERVAL - RETRY_PAUSE);
        }
    }
}
