//! Delivers Raft messages, snapshots, calls of clients and workers, and the answers to them.

use raftgrid_proto::v1::{HeartbeatRequest, HeartbeatResponse, Lease};
use raftgrid_raft_driver::Message;
use raftgrid_replica::ports::{CallError, Purpose};
use raftgrid_state_machine::views;
use raftgrid_store::PeerStoreStatus;

use super::World;
use super::event::{Event, Transfer, Turn};
use crate::calls::{Caller, Request, Response};
use crate::check::wire::{self, Kind};
use crate::client::ClientContext;
use crate::network::OUTSIDE;
use crate::outgoing_calls::OutgoingCall;
use crate::ports::receive_snapshot;
use crate::rng::hash_bytes;
use crate::serving::serve;

/// Mean time to send a snapshot, in microseconds.
const SNAPSHOT_US: u64 = 200_000;
/// Mean additional delay of a late report or first heartbeat, in microseconds.
const LATE_REPORT_US: u64 = 4_000_000;
/// How long it takes to refuse a connection, in microseconds.
pub(super) const REFUSED_US: u64 = 2_000;

impl World {
    /// Collects what a replica's process has sent, checks it and enqueues its delivery.
    pub(super) fn collect_output(&mut self, node: u64) {
        let Some(live) = self.nodes.get(&node).and_then(|machine| machine.live.as_ref()) else {
            return;
        };
        let store = live.store_uuid;
        let messages = live.messages.take();
        let answers = std::mem::take(&mut *live.answers.lock());
        self.check_messages(node, &messages);
        for message in messages {
            if message.snapshot.is_some() {
                self.send_snapshot(node, store, message);
            } else {
                self.send(node, store, &message);
            }
        }
        self.collect_peer_calls(node);
        for (caller, number, response) in answers {
            for at in self.network.arrivals(self.now_us, node, OUTSIDE).into_iter().take(1) {
                self.enqueue(at, Event::Answer { caller, number, response: response.clone() });
            }
        }
    }

    fn send(&mut self, from: u64, store: [u8; 16], message: &Message) {
        let to = message.to;
        let cut = self.network.is_blocked(from, to)
            || self.nodes.get(&to).is_none_or(|it| it.live.is_none());
        if cut && self.rng.chance(200) {
            // The transport noticed that the stream broke.
            if let Some(live) = self.nodes.get(&from).and_then(|machine| machine.live.as_ref()) {
                live.stepped.replica.handle().unreachable(to);
            }
        }
        for at in self.network.arrivals(self.now_us, from, to) {
            self.enqueue(at, Event::Message { to, from, store, message: message.clone() });
        }
    }

    pub(super) fn deliver(&mut self, to: u64, from: u64, store: [u8; 16], message: Message) {
        self.note("message", [from, to, hash_bytes(&message.data), message.data.len() as u64]);
        self.run_on(to, |live| {
            if is_known_peer(live, from, store) {
                live.stepped.replica.handle().step(message);
            }
            Ok(())
        });
    }

    fn send_snapshot(&mut self, from: u64, store: [u8; 16], message: Message) {
        self.count("snapshot sent");
        let to = message.to;
        let Some(machine) = self.nodes.get(&from) else { return };
        let from_generation = machine.generation;
        let name =
            message.snapshot.as_ref().map(|snapshot| snapshot.name.clone()).unwrap_or_default();
        if self.plan.corrupt_snapshot > 0 && !self.healing && self.rng.chance(300) {
            machine.disk.flip_snapshot_bit();
        }
        let opened = machine.live.as_ref().and_then(|live| live.snapshot_store.open(&name).ok());
        let takes = 1_000 + self.rng.around(SNAPSHOT_US);
        let broken = !self.healing && self.rng.chance(self.plan.broken_snapshots);
        match opened {
            Some(reader) if !broken => {
                let transfer = Transfer { from, from_generation, to, store, message, reader };
                self.enqueue_after(takes, Event::Snapshot(Box::new(transfer)));
            }
            _ => self.enqueue_after(
                takes,
                Event::SnapshotReport { node: from, generation: from_generation, to, ok: false },
            ),
        }
    }

    pub(super) fn deliver_snapshot(&mut self, transfer: Transfer) {
        let Transfer { from, from_generation, to, store, message, reader } = transfer;
        let cut = self.network.is_blocked(from, to) || self.network.is_blocked(to, from);
        let meta = reader.snapshot().meta.clone();
        self.note("snapshot", [from, to, meta.index, u64::from(cut)]);
        let mut ok = false;
        if !cut {
            self.run_on(to, |live| {
                if !is_known_peer(live, from, store) {
                    return Ok(());
                }
                if let Ok(staged) = receive_snapshot(&live.snapshot_store, &reader) {
                    let message = Message { snapshot: Some(staged), ..message };
                    live.stepped.replica.handle().step(message);
                    ok = true;
                }
                Ok(())
            });
        }
        // The sender always gets a report: either the receiver's answer, or an error when the
        // stream breaks.
        let takes = 500 + self.rng.around(5_000);
        if ok {
            self.count("snapshot received");
            if self.plan.crash > 0
                && !self.healing
                && self.rng.chance(300)
                && let Some(live) =
                    self.nodes.get_mut(&to).and_then(|machine| machine.live.as_mut())
            {
                live.doomed = true;
            }
        }
        self.enqueue_after(
            takes,
            Event::SnapshotReport { node: from, generation: from_generation, to, ok },
        );
    }

    pub(super) fn report_snapshot(&mut self, node: u64, to: u64, ok: bool) {
        self.note("reported", [node, to, u64::from(ok), 0]);
        self.run_on(node, |live| {
            live.stepped.replica.handle().snapshot_sent(to, ok);
            Ok(())
        });
    }

    /// Sends a call of a client or worker.
    pub(super) fn send_call(&mut self, caller: Caller, ask: OutgoingCall) {
        let OutgoingCall { node, number, request } = ask;
        if let Request::Heartbeat(heartbeat) = &request {
            let ended = self.ended_leases(heartbeat);
            self.ended_when_sent.insert((caller, number), ended);
        }
        let late = self.extra_delay(caller, &request);
        for at in self.network.arrivals(self.now_us, OUTSIDE, node) {
            self.enqueue(at + late, Event::Call { node, caller, number, request: request.clone() });
        }
    }

    /// Returns the additional delay of a call. Only workers' reports, uploads and first heartbeats
    /// are delayed, and the worker may be down before the call arrives.
    fn extra_delay(&mut self, caller: Caller, request: &Request) -> u64 {
        let Caller::Worker(number) = caller else { return 0 };
        if self.healing || !may_be_late(request) || !self.rng.chance(self.plan.late_reports) {
            return 0;
        }
        self.count(match request {
            Request::Heartbeat(_) => "late hello",
            Request::Upload(_) | Request::BeginChunk(_) | Request::Fragment { .. } => "late upload",
            Request::Command(_)
            | Request::Read(_)
            | Request::Poll(_)
            | Request::NextShards(_)
            | Request::Download(_)
            | Request::Model(_)
            | Request::Kv(_) => "late report",
        });
        if self.rng.chance(500) {
            let away = 10_000 + self.rng.around(500_000);
            self.enqueue_after(
                1,
                Event::WorkerAway { worker: number, until_us: self.now_us + away },
            );
        }
        self.rng.around(LATE_REPORT_US)
    }

    pub(super) fn deliver_call(
        &mut self,
        node: u64,
        caller: Caller,
        number: u64,
        request: Request,
    ) {
        self.note("call", [node, caller.number(), number, request.code()]);
        match &request {
            Request::Fragment { .. } => self.count("fragment sent straight"),
            Request::Upload(upload) if is_chunk(&upload.0) => self.count("chunk relayed"),
            _ => {}
        }
        let listening = self.nodes.get(&node).is_some_and(|machine| machine.live.is_some());
        if !listening {
            let response = refused(&request);
            return self.enqueue_after(REFUSED_US, Event::Answer { caller, number, response });
        }
        self.run_on(node, |live| {
            if let Some(work) = serve(live, caller, number, request) {
                live.jobs.begin_job(work);
            }
            Ok(())
        });
    }

    pub(super) fn deliver_answer(&mut self, caller: Caller, number: u64, response: Response) {
        self.note("answer", [caller.number(), number, response.code(), 0]);
        if let Response::Heartbeat(answer) = &response {
            let ended = self.ended_when_sent.remove(&(caller, number)).unwrap_or_default();
            if let Ok(answer) = answer {
                ended
                    .iter()
                    .filter_map(|lease| wrongly_renewed(answer, lease))
                    .for_each(|what| self.checks.add_violation(what));
            }
        }
        match caller {
            Caller::Client(client) => {
                let mut context = ClientContext {
                    now_us: self.now_us,
                    nodes: &self.known,
                    keys: &mut self.keys,
                    checks: &mut self.checks,
                };
                if let Some(it) = self.clients.get_mut(client) {
                    it.handle_response(number, response, &mut context);
                    self.after_client(client, None);
                }
            }
            Caller::Token => self.answer_token_client(number, &response),
            Caller::Kv(client) => self.answer_kv_client(client, number, &response),
            Caller::Worker(worker) => {
                let Some(it) = self.workers.get_mut(worker) else { return };
                if it.away_until_us > self.now_us {
                    let at = it.away_until_us;
                    return self.enqueue(at, Event::Answer { caller, number, response });
                }
                let calls = it.handle_response(
                    self.now_us,
                    number,
                    &response,
                    &self.known,
                    &mut self.checks,
                );
                self.check_acks();
                self.after_worker(worker, calls);
            }
        }
    }
}

impl World {
    /// Checks that everything that the messages promise is durable.
    fn check_messages(&mut self, node: u64, messages: &[Message]) {
        let mut promised = false;
        for message in messages {
            let Some(decoded) = wire::read(&message.data) else {
                self.checks.add_violation(format!("node {node} sent an invalid Raft message"));
                continue;
            };
            let Some(machine) = self.nodes.get(&node) else { return };
            let found =
                self.checks.promises.check_message(node, message.to, &decoded, &machine.disk);
            if let Err(violation) = found {
                self.checks.add_violation(violation);
            }
            promised |= match decoded.kind {
                Kind::RequestVote | Kind::RequestVoteResponse => true,
                Kind::AppendResponse | Kind::PreVote | Kind::Other => false,
            };
        }
        if promised && !self.healing && self.rng.chance(self.plan.crash_voters) {
            // The machine loses power right after its process voted.
            let delay = self.rng.below(3_000);
            self.enqueue_turn(node, delay, Turn::PowerLoss);
        }
    }

    /// Returns the leases in a heartbeat that have already ended, according to the most advanced
    /// replica.
    fn ended_leases(&self, heartbeat: &HeartbeatRequest) -> Vec<Lease> {
        let up = self.nodes.values().filter_map(|machine| machine.live.as_ref());
        let views = up.map(|live| live.stepped.replica.view());
        let Some(view) = views.max_by_key(|view| view.position) else { return Vec::new() };
        let is_over = |lease: &&Lease| {
            let row = views::task_row(view.rows.as_ref(), lease.get_task_id()).ok().flatten();
            // If that replica doesn't know the lease yet, a more advanced replica that is down has
            // assigned it. Then the lease counts as open.
            row.is_some_and(|row| {
                row.open_epoch != lease.get_epoch()
                    && row.get_task().lease_epoch >= lease.get_epoch()
            })
        };
        heartbeat.held.iter().filter(is_over).cloned().collect()
    }
}

/// Checks that the answer to a heartbeat doesn't renew a lease that had ended before the heartbeat
/// was sent. The leader must confirm its leadership after the heartbeat arrives.
fn wrongly_renewed(answer: &HeartbeatResponse, lease: &Lease) -> Option<String> {
    let named = |list: &[Lease]| list.contains(lease);
    let refused = named(&answer.revoked) || named(&answer.not_renewed);
    let task = lease.get_task_id();
    let epoch = lease.get_epoch();
    (answer.acknowledged && !refused)
        .then(|| format!("1: the lease {epoch} of {task} was renewed after it was over"))
}

fn is_chunk(purpose: &Purpose) -> bool {
    matches!(purpose, Purpose::Artifact(meta) if meta.chunk.is_some())
}

fn may_be_late(request: &Request) -> bool {
    match request {
        Request::Command(command) => command.has_report_result() || command.has_commit_tree(),
        Request::Heartbeat(heartbeat) => heartbeat.incarnation == 0,
        Request::Upload(_) | Request::BeginChunk(_) | Request::Fragment { .. } => true,
        Request::Read(_)
        | Request::Poll(_)
        | Request::NextShards(_)
        | Request::Download(_)
        | Request::Model(_)
        | Request::Kv(_) => false,
    }
}

/// Returns whether the sender is a known peer with this store. The `transport` crate checks the
/// same when a peer connects.
fn is_known_peer(live: &crate::node::LiveProcess, from: u64, store: [u8; 16]) -> bool {
    matches!(live.peer_stores.meet(from, store), Ok(PeerStoreStatus::Known))
}

fn refused(request: &Request) -> Response {
    let gone = || CallError::Unavailable("connection refused".to_owned());
    match request {
        Request::Command(_) => Response::Command(Err(gone())),
        Request::Read(_) => Response::Read(Err(gone())),
        Request::Heartbeat(_) => Response::Heartbeat(Err(gone())),
        Request::Poll(_) => Response::Poll(Err(gone())),
        Request::NextShards(_) => Response::NextShards(Err(gone())),
        Request::Model(_) => Response::Model(Err(gone())),
        Request::Upload(_) | Request::Fragment { .. } => Response::Upload(Err(gone())),
        Request::BeginChunk(_) => Response::ChunkBegun(Err(gone())),
        Request::Download(_) => Response::Download(Err(gone())),
        Request::Kv(_) => Response::Kv(Err(gone())),
    }
}
