//! A client of keys. It has one watch and at most one lease, and runs one operation at a time.
//!
//! It repeats each operation until it gets an answer. Commands have request ids, so no outcome stays
//! unknown.

use std::collections::BTreeMap;

use protobuf::Message;
use raftgrid_manifest::command_for;
use raftgrid_proto::etcd::{KeyValue, ResponseOp_oneof_response};
use raftgrid_proto::v1::{
    CommandReply, Command_oneof_kind as Kind, KvCompact, KvGrantLease, KvRefusal, KvRevokeLease, KvSweep, KvTxn,
    KvTxnReply, Outcome,
};

use super::queries::{KvAnswer, KvQuery};
use super::{Key, Txn, FIRST_REVISION};
use crate::ask::{request_id, OutgoingCall, Target};
use crate::calls::{Request, Response};
use crate::check::kv::KvChecks;
use crate::rng::Rng;

/// Number of keys. It is small, so that clients compete.
const KEYS: u64 = 5;
/// Mean pause between two operations.
const THINK_US: u64 = 250_000;
/// How long the client waits for an answer before it retries.
const ATTEMPT_US: u64 = 1_500_000;
/// Pause after an error.
const RETRY_US: u64 = 100_000;
const TTL_S_MAX: u64 = 3;
/// How many revisions a range or a compaction goes back at most.
const REVISIONS_BACK_MAX: u64 = 12;
/// Changes that a watch asks for at most. It is small, so that many answers leave some out.
const WATCH_EVENTS_MAX: u64 = 10;

#[derive(Debug)]
enum Operation {
    Txn(Txn),
    Grant {
        lease: i64,
        ttl_s: u64,
    },
    Revoke {
        lease: i64,
    },
    Compact {
        revision: u64,
    },
    /// The leader sweeps only after 15 seconds. Few leaders last that long here.
    Sweep,
    Query(KvQuery),
}

/// An operation without an answer.
struct Pending {
    operation: Operation,
    request_id: String,
    /// When the first attempt was sent.
    invoked_us: u64,
    /// The newest revision that any client knew at that time.
    floor: u64,
}

/// The name under which an answer is counted, or a violation.
type Checked = Result<&'static str, String>;

pub struct KvClient {
    rng: Rng,
    target: Target,
    pending: Option<Pending>,
    /// Number of the newest attempt. Answers to older ones are ignored.
    attempt: u64,
    sent_us: u64,
    /// `None`: the client has finished.
    wake_us: Option<u64>,
    /// The revision of each key when this client last saw it.
    revisions: BTreeMap<Key, i64>,
    /// 0: none.
    lease: i64,
    /// The replica that serves the watch.
    watch_node: u64,
    /// The first revision that the watch hasn't seen.
    watch_from: u64,
    finishing: bool,
}

impl KvClient {
    pub fn new(rng: Rng) -> Self {
        Self {
            rng,
            target: Target::default(),
            pending: None,
            attempt: 0,
            sent_us: 0,
            wake_us: Some(0),
            revisions: BTreeMap::new(),
            lease: 0,
            watch_node: 0,
            watch_from: FIRST_REVISION + 1,
            finishing: false,
        }
    }

    /// From now on, the client only lets its watch catch up. Its lease must expire.
    pub fn finish(&mut self) {
        self.finishing = true;
    }

    /// Returns `None` once the client has finished.
    pub fn wake_us(&self) -> Option<u64> {
        self.wake_us
    }

    /// Starts the next operation or repeats the current one, if it is time.
    pub fn wake(&mut self, now_us: u64, nodes: &[u64], checks: &mut KvChecks) -> Option<OutgoingCall> {
        if now_us < self.wake_us? {
            return None;
        }
        let mut pending = match self.pending.take() {
            Some(pending) => {
                self.watch_node = 0;
                if now_us >= self.sent_us + ATTEMPT_US {
                    self.target.set_leader(None);
                }
                pending
            }
            None if self.finishing && self.watch_from > checks.floor() => {
                self.wake_us = None;
                return None;
            }
            None => Pending {
                operation: self.choose(checks),
                request_id: request_id(now_us, &mut self.rng),
                invoked_us: now_us,
                floor: checks.floor(),
            },
        };
        let any = self.rng.pick(nodes).copied().unwrap_or(0);
        let node = match &mut pending.operation {
            Operation::Query(KvQuery::Watch { connects, .. }) => {
                *connects = !nodes.contains(&self.watch_node) || self.rng.chance(300);
                if *connects {
                    self.watch_node = any;
                }
                self.watch_node
            }
            Operation::Query(KvQuery::Range { .. }) => any,
            _ => self.target.node(nodes, &mut self.rng),
        };
        let request = pending.request();
        self.pending = Some(pending);
        self.attempt += 1;
        (self.sent_us, self.wake_us) = (now_us, Some(now_us + ATTEMPT_US));
        Some(OutgoingCall { node, number: self.attempt, request })
    }

    fn choose(&mut self, checks: &mut KvChecks) -> Operation {
        let from = self.watch_from;
        let watch = |events_max| Operation::Query(KvQuery::Watch { from, events_max, connects: false });
        if self.finishing {
            return watch(usize::MAX);
        }
        let older = checks.floor().saturating_sub(self.rng.between(0, REVISIONS_BACK_MAX)).max(FIRST_REVISION);
        match self.rng.below(100) {
            0..=31 => Operation::Txn(self.choose_txn(checks.unique_number())),
            32..=41 => Operation::Query(KvQuery::Range { at: 0 }),
            42..=49 => Operation::Query(KvQuery::Range { at: older }),
            50..=69 if self.lease == 0 => {
                Operation::Grant { lease: checks.unique_number(), ttl_s: self.rng.between(1, TTL_S_MAX) }
            }
            50..=67 => Operation::Query(KvQuery::Renew { lease: self.lease }),
            68..=69 => {
                checks.allow_end(self.lease);
                Operation::Revoke { lease: self.lease }
            }
            70..=72 => {
                checks.allow_compaction(older);
                Operation::Compact { revision: older }
            }
            73..=74 => Operation::Sweep,
            _ => watch(self.rng.between(1, WATCH_EVENTS_MAX) as usize),
        }
    }

    fn choose_txn(&mut self, tag: i64) -> Txn {
        let first = self.rng.below(KEYS);
        let key = |offset: u64| format!("key-{}", (first + offset) % KEYS).into_bytes();
        let (compares, puts) = (self.rng.below(3), self.rng.between(1, 3));
        let expect = |offset: u64| (key(offset), self.revisions.get(&key(offset)).copied().unwrap_or(0));
        let expected = (0..compares).map(expect).collect();
        Txn {
            expected,
            puts: (0..puts).map(key).collect(),
            value: tag.to_string().into_bytes(),
            lease: if self.rng.chance(400) { self.lease } else { 0 },
            delete: self.rng.chance(250).then(|| key(puts)),
        }
    }

    /// Checks an answer. Returns `None` if it doesn't end the current operation.
    pub fn handle_response(
        &mut self,
        now_us: u64,
        number: u64,
        response: &Response,
        checks: &mut KvChecks,
    ) -> Option<Checked> {
        if number != self.attempt {
            return None;
        }
        let pending = self.pending.take()?;
        let checked = match (&pending.operation, response) {
            (Operation::Query(query), Response::Kv(Ok(answer))) => {
                self.handle_answer(now_us, pending.floor, *query, answer, checks)
            }
            (_, Response::Command(Ok(reply))) if reply.outcome != Outcome::EXHAUSTED => {
                self.handle_reply(&pending, reply, checks)
            }
            _ => {
                self.target.set_leader(response.leader());
                self.wake_us = Some(now_us + RETRY_US);
                self.pending = Some(pending);
                return None;
            }
        };
        self.wake_us = Some(now_us + self.rng.around(THINK_US));
        Some(checked.map_err(|why| format!("keys: {why}; the operation was {:?}", pending.operation)))
    }

    fn handle_reply(&mut self, pending: &Pending, reply: &CommandReply, checks: &mut KvChecks) -> Checked {
        let applied = matches!(reply.outcome, Outcome::OK | Outcome::EXISTING);
        let no_lease = reply.kv_refusal == KvRefusal::KV_LEASE_NOT_FOUND;
        match &pending.operation {
            Operation::Txn(txn) if applied => self.handle_txn(pending.floor, txn, reply, checks),
            Operation::Txn(txn) if no_lease => {
                self.lease = 0;
                checks.check_ended(txn.lease).map(|()| "kv txn without its lease")
            }
            Operation::Grant { lease, ttl_s } if applied => {
                self.lease = *lease;
                // The reply may be that of the first attempt.
                checks.check_confirmed(*lease, pending.invoked_us, ttl_s * 1_000).map(|()| "kv lease granted")
            }
            Operation::Revoke { lease } if applied || no_lease => {
                self.lease = 0;
                checks.check_ended(*lease).map(|()| "kv lease revoked")
            }
            Operation::Compact { .. } if applied || reply.kv_refusal == KvRefusal::KV_COMPACTED => Ok("kv compaction"),
            Operation::Sweep if applied => Ok("kv sweep"),
            _ => Err(format!("unexpected reply {reply:?}")),
        }
    }

    fn handle_txn(&mut self, floor: u64, txn: &Txn, reply: &CommandReply, checks: &mut KvChecks) -> Checked {
        let response = KvTxnReply::parse_from_bytes(&reply.data).map_err(|error| error.to_string())?.take_response();
        // The reply to a single put has no response.
        if reply.data.is_empty() || response.succeeded {
            self.revisions.extend(txn.puts.iter().map(|key| (key.clone(), reply.number as i64)));
            return checks.check_succeeded(floor, txn, reply.number).map(|()| "kv txn succeeded");
        }
        let first = response.get_responses().first().and_then(|first| first.response.as_ref());
        let Some(ResponseOp_oneof_response::response_range(range)) = first else {
            return Err(format!("a failed transaction returned no range: {response:?}"));
        };
        self.remember(range.get_kvs());
        checks.check_range(floor, 0, reply.number, range.get_kvs())?;
        checks.check_failed(txn, reply.number).map(|()| "kv txn failed")
    }

    fn handle_answer(
        &mut self,
        now_us: u64,
        floor: u64,
        query: KvQuery,
        answer: &KvAnswer,
        checks: &mut KvChecks,
    ) -> Checked {
        match (query, answer) {
            (KvQuery::Range { at }, KvAnswer::Range { revision, keys }) => {
                self.remember(keys);
                checks.check_range(floor, at, *revision, keys).map(|()| "kv range")
            }
            (KvQuery::Range { at }, KvAnswer::Compacted(revision)) if at != 0 => {
                checks.check_compacted(at, *revision).map(|()| "kv range compacted")
            }
            (_, KvAnswer::Future(revision)) => {
                Err(format!("a read saw revision {revision} after a client saw {floor}"))
            }
            (KvQuery::Renew { lease }, KvAnswer::Renewed { left_ms: Some(left_ms) }) => {
                checks.check_confirmed(lease, self.sent_us, *left_ms).map(|()| "kv lease renewed")
            }
            (KvQuery::Renew { lease }, KvAnswer::Renewed { left_ms: None }) => {
                self.lease = 0;
                checks.check_may_end(lease, now_us).map(|()| "kv lease expired")
            }
            (KvQuery::Watch { from, .. }, KvAnswer::Changes { changes, next }) => {
                self.watch_from = *next;
                checks.check_watch(from, *next, changes).map(|()| "kv watch answered")
            }
            (KvQuery::Watch { from, .. }, KvAnswer::Compacted(revision)) => {
                (self.watch_from, self.watch_node) = (*revision, 0);
                checks.check_compacted(from, *revision).map(|()| "kv watch compacted")
            }
            _ => Err(format!("unexpected answer {answer:?}")),
        }
    }

    fn remember(&mut self, keys: &[KeyValue]) {
        self.revisions = keys.iter().map(|kv| (kv.key.clone(), kv.mod_revision)).collect();
    }
}

impl Pending {
    fn request(&self) -> Request {
        let kind = match self.operation {
            Operation::Txn(ref txn) => Kind::kv_txn(KvTxn { request: Some(txn.request()).into(), ..KvTxn::default() }),
            Operation::Grant { lease, ttl_s } => {
                Kind::kv_grant_lease(KvGrantLease { lease, ttl_s, ..KvGrantLease::default() })
            }
            Operation::Revoke { lease } => Kind::kv_revoke_lease(KvRevokeLease { lease, ..KvRevokeLease::default() }),
            Operation::Compact { revision } => Kind::kv_compact(KvCompact { revision, ..KvCompact::default() }),
            Operation::Sweep => Kind::kv_sweep(KvSweep::new()),
            Operation::Query(query) => return Request::Kv(query),
        };
        Request::Command(Box::new(command_for("", &self.request_id, kind)))
    }
}
