//! Clients of replicated keys: transactions, ranges, leases, compactions and watches.
//!
//! `client` chooses the operations, `queries` and `watches` serve those that aren't single
//! commands, and `check::kv` checks the answers.

pub mod answer;
pub mod client;
pub mod queries;
pub mod watches;

use raftgrid_proto::etcd::{
    Compare, Compare_CompareResult, Compare_CompareTarget, Compare_oneof_target_union,
    DeleteRangeRequest, KeyValue, PutRequest, RangeRequest, RequestOp, RequestOp_oneof_request,
    TxnRequest,
};
use raftgrid_state_machine::views::{KvEvent, key_value};

pub type Key = Vec<u8>;

/// Revision of the empty store.
pub const FIRST_REVISION: u64 = 1;

/// The keys of a watch.
#[derive(Clone, Copy, Debug)]
pub struct KeyRange {
    pub from: &'static [u8],
    /// The first key after the range. Empty: the end.
    pub to: &'static [u8],
}

impl KeyRange {
    pub fn contains(&self, key: &[u8]) -> bool {
        self.from <= key && (self.to.is_empty() || key < self.to)
    }
}

/// A change of a key, as a watch reports it.
#[derive(Clone, Debug, PartialEq)]
pub struct Change {
    pub revision: u64,
    pub key: Key,
    /// `None`: the key was deleted.
    pub new: Option<KeyValue>,
}

impl From<KvEvent> for Change {
    fn from(event: KvEvent) -> Self {
        Self { revision: event.revision, key: event.key, new: event.row.map(key_value) }
    }
}

/// A transaction. If a comparison fails, it reads all keys and changes nothing.
#[derive(Clone, Debug)]
pub struct Txn {
    /// The revision that each of these keys must have. 0: the key must not exist.
    pub expected: Vec<(Key, i64)>,
    /// Never empty. So a revision without a put is the end of a lease.
    pub puts: Vec<Key>,
    /// The value of all puts. No other transaction has it.
    pub value: Vec<u8>,
    /// The lease of all puts, or 0.
    pub lease: i64,
    pub delete: Option<Key>,
}

impl Txn {
    fn request(&self) -> TxnRequest {
        let operation = |request| RequestOp { request: Some(request), ..RequestOp::default() };
        let mut request = TxnRequest::new();
        for (key, revision) in &self.expected {
            request.compare.push(Compare {
                key: key.clone(),
                target: Compare_CompareTarget::MOD,
                result: Compare_CompareResult::EQUAL,
                target_union: Some(Compare_oneof_target_union::mod_revision(*revision)),
                ..Compare::default()
            });
        }
        // The deletion comes first, so that a put with an ended lease must undo it.
        if let Some(key) = &self.delete {
            let delete = DeleteRangeRequest { key: key.clone(), ..DeleteRangeRequest::default() };
            request.success.push(operation(RequestOp_oneof_request::request_delete_range(delete)));
        }
        for key in &self.puts {
            let put = PutRequest {
                key: key.clone(),
                value: self.value.clone(),
                lease: self.lease,
                ..PutRequest::default()
            };
            request.success.push(operation(RequestOp_oneof_request::request_put(put)));
        }
        if !self.expected.is_empty() {
            request.failure.push(operation(RequestOp_oneof_request::request_range(all_keys(0))));
        }
        request
    }
}

/// Returns a request for all keys at a revision. 0: the newest.
fn all_keys(revision: u64) -> RangeRequest {
    RangeRequest {
        key: vec![0],
        range_end: vec![0],
        revision: revision as i64,
        ..RangeRequest::default()
    }
}
