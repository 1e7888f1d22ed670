//! Clients that use raftgrid's keys as registers, through the etcd API.
//!
//! A put is a write, a transaction is a compare-and-swap, and a range of one key is a read. Each
//! call is made only once, because the API has no request ids. After any error, the outcome is
//! unknown.

use raftgrid_proto::etcd::{
    Compare, Compare_CompareResult, Compare_CompareTarget as Target,
    Compare_oneof_target_union as Operand, PutRequest, RangeRequest, RequestOp,
    RequestOp_oneof_request, TxnRequest,
};
use raftgrid_rpc::methods::{ETCD_PUT, ETCD_RANGE, ETCD_TXN};
use raftgrid_simulator::linearizability::{Answer, Done, Kind, Op, Outcome, Tag, Value};

use crate::calls::Caller;
use crate::limits::{KEYS_AT_ONCE, OPS_PER_KEY, READ_TIMEOUT};
use crate::load_state::Shared;

/// Runs a client until the load ends.
pub fn client(shared: &Shared, mut caller: Caller, client: u32) {
    while !shared.stopping() {
        let base = shared.next_kv_op() / OPS_PER_KEY;
        let choice = caller.rng.below(10);
        // Older keys must still have their last value.
        let number = if choice == 9 {
            caller.rng.below(base + 1)
        } else {
            base + caller.rng.below(KEYS_AT_ONCE)
        };
        let key = format!("key-{number}");
        let mut run = |kind: Kind| {
            let invoked = shared.record.now();
            let done = execute(shared, &mut caller, &key, kind);
            if done.is_some() || kind != Kind::Read {
                let outcome = done.map_or(Outcome::Unknown, Outcome::Done);
                shared.record.kv_op(Op { client, key: key.clone(), kind, invoked, outcome });
            }
            shared.pause();
            done.map(|done| done.answer)
        };
        let kind = match choice {
            0..=1 => Kind::Write { tag: shared.tag() },
            2 => Kind::Swap { expect: None, tag: shared.tag() },
            3..=5 => {
                let Some(Answer::Found(found)) = run(Kind::Read) else { continue };
                Kind::Swap { expect: found.map(|value| value.tag), tag: shared.tag() }
            }
            _ => Kind::Read,
        };
        run(kind);
    }
}

/// Returns `None` if the outcome is unknown.
fn execute(shared: &Shared, caller: &mut Caller, key: &str, kind: Kind) -> Option<Done> {
    let (answer, revision, version) = match kind {
        Kind::Write { tag } => {
            let response = caller.once(&ETCD_PUT, &put(key, tag), READ_TIMEOUT).ok()?;
            (Answer::Accepted, response.get_header().revision, None)
        }
        Kind::Swap { expect, tag } => {
            let response = caller.once(&ETCD_TXN, &swap(key, expect, tag), READ_TIMEOUT).ok()?;
            let answer = if response.succeeded { Answer::Accepted } else { Answer::Refused };
            (answer, response.get_header().revision, None)
        }
        Kind::Read | Kind::Seal => {
            let request = RangeRequest { key: key.into(), ..RangeRequest::default() };
            let response = caller.once(&ETCD_RANGE, &request, READ_TIMEOUT).ok()?;
            let found = response.get_kvs().first();
            // The checkers report a tag that can't be decoded as a value that no client wrote.
            let value =
                found.map(|kv| Value::new(String::from_utf8_lossy(&kv.value).parse().unwrap_or(0)));
            (
                Answer::Found(value),
                response.get_header().revision,
                found.map(|kv| kv.mod_revision as u64),
            )
        }
    };
    Some(Done { at: shared.record.now(), answer, position: Some(revision as u64), version })
}

fn put(key: &str, tag: Tag) -> PutRequest {
    PutRequest { key: key.into(), value: tag.to_string().into_bytes(), ..PutRequest::default() }
}

fn swap(key: &str, expect: Option<Tag>, tag: Tag) -> TxnRequest {
    let (target, operand) = match expect {
        None => (Target::CREATE, Operand::create_revision(0)),
        Some(old) => (Target::VALUE, Operand::value(old.to_string().into_bytes())),
    };
    let result = Compare_CompareResult::EQUAL;
    let compare = Compare {
        key: key.into(),
        target,
        result,
        target_union: Some(operand),
        ..Compare::default()
    };
    let write = RequestOp {
        request: Some(RequestOp_oneof_request::request_put(put(key, tag))),
        ..RequestOp::default()
    };
    TxnRequest {
        compare: vec![compare].into(),
        success: vec![write].into(),
        ..TxnRequest::default()
    }
}
