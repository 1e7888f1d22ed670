//! A client of keys. It has one watch and at most one lease, and runs one operation at a time.
//!
//! It repeats each operation until it gets an answer. Commands have request ids, so no outcome
//! stays unknown.

use std::collections::BTreeMap;

use protobuf::Message;
use raftgrid_proto::etcd::{KeyValue, ResponseOp_oneof_response};
use raftgrid_proto::v1::{
    Command, Command_oneof_kind as Kind, CommandReply, KvCompact, KvGrantLease, KvRefusal,
    KvRevokeLease, KvSweep, KvTxn, KvTxnReply, Outcome,
};
use raftgrid_state_machine::command_for;

use super::answer::KvAnswer;
use super::queries::KvQuery;
use super::{FIRST_REVISION, Key, KeyRange, Txn};
use crate::calls::{Request, Response};
use crate::check::kv::KvChecks;
use crate::check::violation::Violation;
use crate::outgoing_calls::{OutgoingCall, Target, request_id};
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
/// The time of a lease that replaces one with the same id. It outlasts the old lease.
const REUSED_TTL_S: u64 = TTL_S_MAX + 2;
/// Exists only in the middle of a log entry.
const SHORT_LIVED_KEY: &[u8] = b"short-lived";
/// What a client may watch. Only a watch of few keys sleeps through entries that change other keys.
const WATCHED: [KeyRange; 3] = [
    KeyRange { from: b"", to: b"" },
    KeyRange { from: b"key-1", to: b"key-2" },
    KeyRange { from: b"short", to: b"shoru" },
];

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
    /// Commands in one log entry, each with its request id.
    Packed(Vec<(Operation, String)>),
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
type Checked = Result<&'static str, Violation>;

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
    /// Whether a transaction has named the lease.
    lease_is_used: bool,
    watched: KeyRange,
    /// The replica that serves the watch.
    watch_node: u64,
    /// The first revision that the watch hasn't seen.
    watch_from: u64,
    finishing: bool,
}

impl KvClient {
    pub fn new(mut rng: Rng) -> Self {
        Self {
            watched: WATCHED[rng.below(WATCHED.len() as u64) as usize],
            rng,
            target: Target::default(),
            pending: None,
            attempt: 0,
            sent_us: 0,
            wake_us: Some(0),
            revisions: BTreeMap::new(),
            lease: 0,
            lease_is_used: false,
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
    pub fn wake(
        &mut self,
        now_us: u64,
        nodes: &[u64],
        checks: &mut KvChecks,
    ) -> Option<OutgoingCall> {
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
                operation: self.choose(now_us, checks),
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
        self.sent_us = now_us;
        self.wake_us = Some(now_us + ATTEMPT_US);
        Some(OutgoingCall { node, number: self.attempt, request })
    }

    fn choose(&mut self, now_us: u64, checks: &mut KvChecks) -> Operation {
        let watch = Operation::Query(KvQuery::Watch {
            from: self.watch_from,
            keys: self.watched,
            connects: false,
        });
        if self.finishing {
            return watch;
        }
        let older = checks
            .floor()
            .saturating_sub(self.rng.between(0, REVISIONS_BACK_MAX))
            .max(FIRST_REVISION);
        match self.rng.below(100) {
            0..=25 => Operation::Txn(self.choose_txn(checks.unique_number())),
            26..=31 => self.pack(now_us, short_lived_key(checks)),
            32..=41 => Operation::Query(KvQuery::Range { at: 0 }),
            42..=49 => Operation::Query(KvQuery::Range { at: older }),
            50..=69 if self.lease == 0 => Operation::Grant {
                lease: checks.unique_number(),
                ttl_s: self.rng.between(1, TTL_S_MAX),
            },
            50..=55 if !self.lease_is_used => {
                let lease = self.lease;
                checks.allow_reuse(lease);
                self.pack(
                    now_us,
                    [Operation::Revoke { lease }, Operation::Grant { lease, ttl_s: REUSED_TTL_S }],
                )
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
            _ => watch,
        }
    }

    fn pack(&mut self, now_us: u64, operations: [Operation; 2]) -> Operation {
        Operation::Packed(
            operations.into_iter().map(|it| (it, request_id(now_us, &mut self.rng))).collect(),
        )
    }

    fn choose_txn(&mut self, tag: i64) -> Txn {
        let first = self.rng.below(KEYS);
        let key = |offset: u64| format!("key-{}", (first + offset) % KEYS).into_bytes();
        let compares = self.rng.below(3);
        let puts = self.rng.between(1, 3);
        let expect =
            |offset: u64| (key(offset), self.revisions.get(&key(offset)).copied().unwrap_or(0));
        let expected = (0..compares).map(expect).collect();
        let lease = if self.rng.chance(400) { self.lease } else { 0 };
        self.lease_is_used |= lease != 0;
        Txn {
            expected,
            puts: (0..puts).map(key).collect(),
            value: tag.to_string().into_bytes(),
            lease,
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
                self.handle_answer(now_us, pending.floor, query.clone(), answer, checks)
            }
            (_, Response::Command(Ok(reply))) if reply.outcome != Outcome::EXHAUSTED => {
                self.handle_reply(&pending, &pending.operation, reply, checks)
            }
            (Operation::Packed(parts), Response::Kv(Ok(KvAnswer::Replies(replies))))
                if replies.iter().all(|reply| reply.outcome != Outcome::EXHAUSTED) =>
            {
                let mut answered = parts.iter().zip(replies);
                answered
                    .try_for_each(|((part, _), reply)| {
                        self.handle_reply(&pending, part, reply, checks).map(drop)
                    })
                    .map(|()| {
                        if matches!(parts[0].0, Operation::Txn(_)) {
                            "kv txns packed"
                        } else {
                            "kv lease id reused"
                        }
                    })
            }
            _ => {
                self.target.set_leader(response.leader());
                self.wake_us = Some(now_us + RETRY_US);
                self.pending = Some(pending);
                return None;
            }
        };
        self.wake_us = Some(now_us + self.rng.around(THINK_US));
        Some(checked.map_err(|why| {
            Violation(format!("keys: {why}; the operation was {:?}", pending.operation))
        }))
    }

    fn handle_reply(
        &mut self,
        pending: &Pending,
        operation: &Operation,
        reply: &CommandReply,
        checks: &mut KvChecks,
    ) -> Checked {
        let applied = matches!(reply.outcome, Outcome::OK | Outcome::EXISTING);
        let no_lease = reply.kv_refusal == KvRefusal::KV_LEASE_NOT_FOUND;
        match operation {
            Operation::Txn(txn) if applied => self.handle_txn(pending.floor, txn, reply, checks),
            Operation::Txn(txn) if no_lease => {
                self.lease = 0;
                checks.check_ended(txn.lease).map(|()| "kv txn without its lease")
            }
            Operation::Grant { lease, ttl_s } if applied => {
                self.lease = *lease;
                self.lease_is_used = false;
                // The reply may be that of the first attempt.
                checks
                    .check_confirmed(*lease, pending.invoked_us, ttl_s * 1_000)
                    .map(|()| "kv lease granted")
            }
            // The next command of the entry grants it again.
            Operation::Revoke { .. }
                if (applied || no_lease) && matches!(pending.operation, Operation::Packed(_)) =>
            {
                Ok("kv lease revoked")
            }
            Operation::Revoke { lease } if applied || no_lease => {
                self.lease = 0;
                checks.check_ended(*lease).map(|()| "kv lease revoked")
            }
            Operation::Compact { .. } if applied || reply.kv_refusal == KvRefusal::KV_COMPACTED => {
                Ok("kv compaction")
            }
            Operation::Sweep if applied => Ok("kv sweep"),
            _ => Err(Violation(format!("unexpected reply {reply:?}"))),
        }
    }

    fn handle_txn(
        &mut self,
        floor: u64,
        txn: &Txn,
        reply: &CommandReply,
        checks: &mut KvChecks,
    ) -> Checked {
        let response = KvTxnReply::parse_from_bytes(&reply.data)
            .map_err(|error| Violation(error.to_string()))?
            .take_response();
        // The reply to a single put has no response.
        if reply.data.is_empty() || response.succeeded {
            self.revisions.extend(txn.puts.iter().map(|key| (key.clone(), reply.number as i64)));
            return checks.check_succeeded(floor, txn, reply.number).map(|()| "kv txn succeeded");
        }
        let first = response.get_responses().first().and_then(|first| first.response.as_ref());
        let Some(ResponseOp_oneof_response::response_range(range)) = first else {
            return Err(Violation(format!("a failed transaction returned no range: {response:?}")));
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
                Err(Violation(format!("a read saw revision {revision} after a client saw {floor}")))
            }
            (KvQuery::Renew { lease }, KvAnswer::Renewed { left_ms: Some(left_ms) }) => {
                checks.check_confirmed(lease, self.sent_us, *left_ms).map(|()| "kv lease renewed")
            }
            (KvQuery::Renew { lease }, KvAnswer::Renewed { left_ms: None }) => {
                self.lease = 0;
                checks.check_may_end(lease, now_us).map(|()| "kv lease expired")
            }
            (KvQuery::Watch { from, keys, .. }, KvAnswer::Changes { changes, next }) => {
                self.watch_from = *next;
                checks.check_watch(keys, from, *next, changes).map(|()| "kv watch answered")
            }
            (KvQuery::Watch { from, .. }, KvAnswer::Compacted(revision)) => {
                self.watch_from = *revision;
                self.watch_node = 0;
                checks.check_compacted(from, *revision).map(|()| "kv watch compacted")
            }
            _ => Err(Violation(format!("unexpected answer {answer:?}"))),
        }
    }

    fn remember(&mut self, keys: &[KeyValue]) {
        self.revisions = keys.iter().map(|kv| (kv.key.clone(), kv.mod_revision)).collect();
    }
}

/// Returns two transactions. The first creates a key, and the second deletes it.
fn short_lived_key(checks: &mut KvChecks) -> [Operation; 2] {
    [(SHORT_LIVED_KEY, None), (b"key-0".as_slice(), Some(SHORT_LIVED_KEY.to_vec()))].map(
        |(put, delete)| {
            let value = checks.unique_number().to_string().into_bytes();
            Operation::Txn(Txn {
                expected: Vec::new(),
                puts: vec![put.to_vec()],
                value,
                lease: 0,
                delete,
            })
        },
    )
}

impl Pending {
    fn request(&self) -> Request {
        match &self.operation {
            Operation::Query(query) => Request::Kv(query.clone()),
            Operation::Packed(parts) => Request::Kv(KvQuery::Packed(
                parts.iter().map(|(part, id)| part.command(id)).collect(),
            )),
            operation => Request::Command(Box::new(operation.command(&self.request_id))),
        }
    }
}

impl Operation {
    fn command(&self, request_id: &str) -> Command {
        let kind = match *self {
            Operation::Txn(ref txn) => {
                Kind::kv_txn(KvTxn { request: Some(txn.request()).into(), ..KvTxn::default() })
            }
            Operation::Grant { lease, ttl_s } => {
                Kind::kv_grant_lease(KvGrantLease { lease, ttl_s, ..KvGrantLease::default() })
            }
            Operation::Revoke { lease } => {
                Kind::kv_revoke_lease(KvRevokeLease { lease, ..KvRevokeLease::default() })
            }
            Operation::Compact { revision } => {
                Kind::kv_compact(KvCompact { revision, ..KvCompact::default() })
            }
            Operation::Sweep => Kind::kv_sweep(KvSweep::new()),
            Operation::Query(_) | Operation::Packed(_) => {
                unreachable!("{self:?} is not one command")
            }
        };
        command_for("", request_id, kind)
    }
}
