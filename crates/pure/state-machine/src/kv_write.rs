//! Builds the transaction that sets or deletes one key, and reads its reply.

use protobuf::Message;
use raftgrid_proto::etcd::{
    Compare, Compare_CompareTarget, DeleteRangeRequest, PutRequest, RequestOp, TxnRequest,
};
use raftgrid_proto::v1::{
    Command_oneof_kind, CommandReply, KvStoredValue, KvTxn, KvTxnReply, KvWriter, Outcome,
};

/// A write of one key. The log has it as a `KvTxn`.
#[derive(Clone, Debug, Default)]
pub struct KvWrite {
    pub key: Vec<u8>,
    /// `None` deletes the key. Empty if the value is `stored`.
    pub value: Option<Vec<u8>>,
    /// The artifact of an out-of-line value.
    pub stored: Option<KvStoredValue>,
    /// The revision that the key must have. 0: it must not exist. `None`: any.
    pub expected: Option<u64>,
    pub writer: Option<KvWriter>,
}

impl KvWrite {
    /// Sets the key, whatever its revision is.
    pub fn put(key: impl Into<Vec<u8>>, value: impl Into<Vec<u8>>) -> Self {
        Self { key: key.into(), value: Some(value.into()), ..Self::default() }
    }

    /// Deletes the key, whatever its revision is.
    pub fn delete(key: impl Into<Vec<u8>>) -> Self {
        Self { key: key.into(), ..Self::default() }
    }

    /// Returns the command. If the key has another revision than the expected one, the command
    /// succeeds without a change: see [`Self::took_effect`].
    pub fn into_kind(self) -> Command_oneof_kind {
        let Self { key, value, stored, expected, writer } = self;
        let mut request = TxnRequest::new();
        if let Some(revision) = expected {
            let mut compare = Compare {
                key: key.clone(),
                target: Compare_CompareTarget::MOD,
                ..Compare::default()
            };
            compare.set_mod_revision(revision.cast_signed());
            request.compare.push(compare);
        }
        let mut operation = RequestOp::new();
        match value {
            Some(value) => {
                operation.set_request_put(PutRequest { key, value, ..PutRequest::default() })
            }
            None => operation.set_request_delete_range(DeleteRangeRequest {
                key,
                ..DeleteRangeRequest::default()
            }),
        }
        request.success = vec![operation].into();
        Command_oneof_kind::kv_txn(KvTxn {
            request: Some(request).into(),
            values: stored.into_iter().collect(),
            writer: writer.into(),
            ..KvTxn::default()
        })
    }

    /// Returns whether the write with this reply set or deleted its key, now or in an earlier try.
    /// Then `reply.number` is the revision of the change.
    pub fn took_effect(reply: &CommandReply) -> bool {
        let has_deleted = |decoded: KvTxnReply| {
            decoded
                .get_response()
                .responses
                .iter()
                .any(|one| one.get_response_delete_range().deleted > 0)
        };
        // Only the reply to a put that ran has no data.
        matches!(reply.outcome, Outcome::OK | Outcome::EXISTING)
            && (reply.data.is_empty()
                || KvTxnReply::parse_from_bytes(&reply.data).is_ok_and(has_deleted))
    }
}
