//! Calls of replicas: read indexes, forwarded proposals, fragments and slices. Each call gets
//! exactly one answer, at the latest when it times out. Only a silent port gives none.

use raftgrid_aggregation::slices::SliceCall;
use raftgrid_replica::limits::HOLDER_SILENCE_MS;
use raftgrid_replica::ports::{CallError, DataPlane};

use super::World;
use super::event::Event;
use super::traffic::REFUSED_US;
use crate::ports::{PeerCall, PeerRequest, PeerResponse, read_fragment, store_fragment};

impl World {
    /// Delivers the replica's calls to others, and its answers to others' calls.
    pub(super) fn collect_peer_calls(&mut self, node: u64) {
        let Some(machine) = self.nodes.get_mut(&node) else { return };
        let generation = machine.generation;
        let Some(live) = machine.live.as_mut() else { return };
        let peer_replies = live.peer_replies.take();
        let mut pending_calls = Vec::new();
        for PeerCall { node: to, request, timeout, done } in live.peer_calls.take() {
            live.peer_calls_sent += 1;
            live.pending_calls.insert(live.peer_calls_sent, done);
            pending_calls.push((to, live.peer_calls_sent, request, timeout));
        }
        for (to, number, request, timeout) in pending_calls {
            self.count(match request {
                PeerRequest::ReadIndex => "read index asked",
                PeerRequest::Propose(_) => "forwarded",
                PeerRequest::PutFragment { .. } => "fragment sent",
                PeerRequest::GetFragment { .. } => "fragment asked",
                PeerRequest::StartCheckpoint { .. } => "checkpoint asked",
                PeerRequest::Slice(ref call) if matches!(call.1, SliceCall::Sum(_)) => "sum asked",
                PeerRequest::Slice(_) => "slice asked",
            });
            if let PeerRequest::Slice(call) = &request
                && self.slice_ports.ignores(&call.0, &call.1)
            {
                self.count("slice call ignored");
                let timeout_us = self.now_us + 2 * HOLDER_SILENCE_MS * 1_000;
                self.converged_until_us = self.converged_until_us.max(timeout_us);
                continue;
            }
            for at in self.network.arrivals(self.now_us, node, to) {
                self.enqueue(
                    at,
                    Event::PeerCall {
                        to,
                        from: node,
                        generation,
                        number,
                        request: request.clone(),
                    },
                );
            }
            let late = u64::try_from(timeout.as_micros()).unwrap_or(u64::MAX);
            self.enqueue_after(
                late,
                Event::PeerReply { to: node, generation, number, answer: Err(CallError::Unknown) },
            );
        }
        for (to, generation, number, answer) in peer_replies {
            for at in self.network.arrivals(self.now_us, node, to).into_iter().take(1) {
                self.enqueue(
                    at,
                    Event::PeerReply { to, generation, number, answer: answer.clone() },
                );
            }
        }
    }

    /// Delivers a call to the replica `to`. `caller` is the calling replica's id, its generation
    /// and the number of the call.
    pub(super) fn deliver_peer_call(
        &mut self,
        to: u64,
        caller: (u64, u64, u64),
        request: PeerRequest,
    ) {
        let (from, generation, number) = caller;
        self.note("question", [to, from, number, 0]);
        if let PeerRequest::Slice(call) = request {
            let answer = self
                .slice_ports
                .answer(&call.0, call.1, true)
                .map(|it| PeerResponse::Slice(Box::new(it)));
            let answer = answer.map_err(|cause| CallError::Unavailable(cause.to_string()));
            for at in self.network.arrivals(self.now_us, to, from).into_iter().take(1) {
                self.enqueue(
                    at,
                    Event::PeerReply { to: from, generation, number, answer: answer.clone() },
                );
            }
            return;
        }
        if self.nodes.get(&to).is_none_or(|machine| machine.live.is_none()) {
            let answer = Err(CallError::Unavailable("connection refused".to_owned()));
            return self.enqueue_after(
                REFUSED_US,
                Event::PeerReply { to: from, generation, number, answer },
            );
        }
        self.run_on(to, |live| {
            let peer_replies = live.peer_replies.clone();
            let reply = move |answer: Result<PeerResponse, CallError>| {
                peer_replies.push([(from, generation, number, answer)])
            };
            match request {
                PeerRequest::ReadIndex => live
                    .stepped
                    .replica
                    .read_index(Box::new(move |index| reply(index.map(PeerResponse::ReadIndex)))),
                PeerRequest::Propose(batch) => {
                    let done = Box::new(move |replies: Result<_, _>| {
                        reply(replies.map(PeerResponse::Propose))
                    });
                    live.stepped.replica.proposals().propose_forwarded(batch, done);
                }
                PeerRequest::PutFragment { artifact_id, fragment, digest, bytes } => {
                    reply(store_fragment(
                        &live.stepped.replica,
                        (artifact_id, fragment),
                        digest,
                        &bytes,
                    ));
                }
                PeerRequest::GetFragment { artifact_id, fragment } => {
                    reply(read_fragment(&live.stepped.replica, artifact_id, fragment));
                }
                PeerRequest::StartCheckpoint { job_id, model_artifact } => {
                    live.stepped.replica.start_checkpoint(&job_id, model_artifact);
                    reply(Ok(PeerResponse::CheckpointStarted));
                }
                PeerRequest::Slice(_) => unreachable!("it goes to a worker"),
            }
            Ok(())
        });
    }

    pub(super) fn deliver_peer_reply(
        &mut self,
        to: u64,
        number: u64,
        answer: Result<PeerResponse, CallError>,
    ) {
        let Some(live) = self.nodes.get_mut(&to).and_then(|machine| machine.live.as_mut()) else {
            return;
        };
        // Ignore further answers, such as the timeout after a real answer.
        let Some(done) = live.pending_calls.remove(&number) else { return };
        self.note("told", [to, number, u64::from(answer.is_ok()), 0]);
        self.count(if answer.is_ok() { "peer call answered" } else { "peer call failed" });
        self.run_on(to, |_| {
            done(answer);
            Ok(())
        });
    }
}
