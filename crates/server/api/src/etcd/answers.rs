//! Headers and errors as etcd's clients expect them.

use grpcio::RpcStatusCode as Code;
use raftgrid_proto::etcd::ResponseHeader;
use raftgrid_proto::v1::{CommandReply, FailureReason, KvRefusal, Outcome};
use raftgrid_rpc::status::status;
use raftgrid_state_machine::views::KvRangeError;
use sha2::{Digest, Sha256};

use crate::access::etcd::{INVALID_AUTH_TOKEN, PERMISSION_DENIED};
use crate::failure::{Answer, Failure, accepted};
use crate::shared::Core;

/// Errors of etcd: status code and message.
pub(super) type EtcdError = (Code, &'static str);

pub(super) const EMPTY_KEY: EtcdError = (Code::INVALID_ARGUMENT, "etcdserver: key is not provided");
pub(super) const KEY_NOT_FOUND: EtcdError = (Code::INVALID_ARGUMENT, "etcdserver: key not found");
pub(super) const VALUE_PROVIDED: EtcdError =
    (Code::INVALID_ARGUMENT, "etcdserver: value is provided");
pub(super) const LEASE_PROVIDED: EtcdError =
    (Code::INVALID_ARGUMENT, "etcdserver: lease is provided");
pub(super) const TOO_MANY_OPERATIONS: EtcdError =
    (Code::INVALID_ARGUMENT, "etcdserver: too many operations in txn request");
pub(super) const DUPLICATE_KEY: EtcdError =
    (Code::INVALID_ARGUMENT, "etcdserver: duplicate key given in txn request");
pub(super) const REQUEST_TOO_LARGE: EtcdError =
    (Code::INVALID_ARGUMENT, "etcdserver: request is too large");
pub(super) const COMPACTED: EtcdError =
    (Code::OUT_OF_RANGE, "etcdserver: mvcc: required revision has been compacted");
pub(super) const FUTURE_REVISION: EtcdError =
    (Code::OUT_OF_RANGE, "etcdserver: mvcc: required revision is a future revision");
pub(super) const NO_SPACE: EtcdError =
    (Code::RESOURCE_EXHAUSTED, "etcdserver: mvcc: database space exceeded");
pub(super) const TOO_MANY_REQUESTS: EtcdError =
    (Code::RESOURCE_EXHAUSTED, "etcdserver: too many requests");
pub(super) const LEASE_NOT_FOUND: EtcdError =
    (Code::NOT_FOUND, "etcdserver: requested lease not found");
pub(super) const LEASE_EXISTS: EtcdError =
    (Code::FAILED_PRECONDITION, "etcdserver: lease already exists");
pub(super) const LEASE_TOO_LONG: EtcdError =
    (Code::OUT_OF_RANGE, "etcdserver: too large lease TTL");
/// Only for a call that requires a leader.
pub(super) const NO_LEADER: EtcdError = (Code::UNAVAILABLE, "etcdserver: no leader");
pub(super) const TIMED_OUT: EtcdError = (Code::UNAVAILABLE, "etcdserver: request timed out");
pub(super) const MEMBER_NOT_FOUND: EtcdError = (Code::NOT_FOUND, "etcdserver: member not found");
pub(super) const PEER_URL_EXISTS: EtcdError =
    (Code::FAILED_PRECONDITION, "etcdserver: Peer URLs already exists");
pub(super) const INVALID_PEER_URL: EtcdError =
    (Code::INVALID_ARGUMENT, "etcdserver: given member URLs are invalid");
pub(super) const NOT_LEARNER: EtcdError =
    (Code::FAILED_PRECONDITION, "etcdserver: can only promote a learner member");
pub(super) const LEARNER_NOT_READY: EtcdError = (
    Code::FAILED_PRECONDITION,
    "etcdserver: can only promote a learner member which is in sync with leader",
);
pub(super) const BAD_TRANSFEREE: EtcdError =
    (Code::FAILED_PRECONDITION, "etcdserver: bad leader transferee");
pub(super) const AUTH_NOT_ENABLED: EtcdError =
    (Code::FAILED_PRECONDITION, "etcdserver: authentication is not enabled");

pub(super) const fn message_of((_, message): EtcdError) -> &'static str {
    message
}

pub(super) fn refuse((code, message): EtcdError) -> Failure {
    Failure::Status(status(code, message))
}

/// Whether a call had no effect, because it found no leader.
pub(super) fn lacks_leader(failure: &Failure) -> bool {
    failure.reason() == FailureReason::REASON_NO_LEADER
}

/// Turns a failure of this replica into the one that etcd would report.
pub(super) fn as_etcd(failure: Failure) -> Failure {
    match failure {
        failure if lacks_leader(&failure) => refuse(TIMED_OUT),
        Failure::Status(status) if status.code() == Code::DEADLINE_EXCEEDED => refuse(TIMED_OUT),
        Failure::Status(status) if status.code() == Code::UNAUTHENTICATED => {
            refuse(INVALID_AUTH_TOKEN)
        }
        Failure::Status(status) if status.code() == Code::PERMISSION_DENIED => {
            refuse(PERMISSION_DENIED)
        }
        failure if failure.reason() == FailureReason::REASON_FULL => refuse(NO_SPACE),
        failure if is_busy(&failure) => refuse(TOO_MANY_REQUESTS),
        other => other,
    }
}

/// Whether a call had no effect, because a queue or a budget of memory is full.
pub(super) fn is_busy(failure: &Failure) -> bool {
    failure.reason() == FailureReason::REASON_BUSY
}

/// Like `as_etcd`, for a stream. Clients open it again after UNAVAILABLE, but not after other
/// codes.
pub(super) fn try_again(failure: Failure) -> Failure {
    // With another code, etcd's text for a full queue would mislead its clients.
    let failure =
        if failure.code() == Code::RESOURCE_EXHAUSTED { failure } else { as_etcd(failure) };
    match failure {
        refused if [Code::UNAUTHENTICATED, Code::PERMISSION_DENIED].contains(&refused.code()) => {
            refused
        }
        Failure::Status(failed) => Failure::Status(status(Code::UNAVAILABLE, failed.message())),
        other => other,
    }
}

pub(super) fn range_failure(error: KvRangeError) -> Failure {
    match error {
        KvRangeError::Compacted(_) => refuse(COMPACTED),
        KvRangeError::Future(_) => refuse(FUTURE_REVISION),
        KvRangeError::TooLarge => status(Code::RESOURCE_EXHAUSTED, error.to_string()).into(),
        KvRangeError::Rows(error) => error.into(),
    }
}

/// Returns the reply if the command took effect.
pub(super) fn applied(reply: CommandReply) -> Answer<CommandReply> {
    match reply.kv_refusal {
        KvRefusal::KV_OTHER if reply.outcome == Outcome::EXHAUSTED => Err(refuse(NO_SPACE)),
        KvRefusal::KV_OTHER | KvRefusal::KV_TOO_LARGE => accepted(reply),
        KvRefusal::KV_COMPACTED => Err(refuse(COMPACTED)),
        KvRefusal::KV_FUTURE_REVISION => Err(refuse(FUTURE_REVISION)),
        KvRefusal::KV_LEASE_NOT_FOUND => Err(refuse(LEASE_NOT_FOUND)),
        KvRefusal::KV_LEASE_EXISTS => Err(refuse(LEASE_EXISTS)),
        KvRefusal::KV_KEY_NOT_FOUND => Err(refuse(KEY_NOT_FOUND)),
        KvRefusal::KV_NO_SPACE => Err(refuse(NO_SPACE)),
    }
}

/// Returns the header of a response. `revision` is that of the store.
pub(super) fn header(core: &Core, revision: u64) -> ResponseHeader {
    ResponseHeader {
        cluster_id: *core
            .etcd
            .cluster_id
            .get_or_init(|| cluster_number(core.ports.cluster.state().get_cluster_id())),
        member_id: core.node_id,
        revision: revision as i64,
        raft_term: core.ports.cluster.leader_and_term().1,
        ..ResponseHeader::default()
    }
}

/// Returns the id of the cluster as a number, which etcd's clients expect.
fn cluster_number(cluster_id: &str) -> u64 {
    let digest = Sha256::digest(cluster_id.as_bytes());
    digest.iter().take(8).fold(0, |number, byte| number << 8 | u64::from(*byte))
}

#[cfg(test)]
mod tests {
    use raftgrid_replica::ports::CallError;

    use super::*;
    use crate::failure::busy;

    #[test]
    fn a_full_disk_and_a_full_queue_have_the_texts_of_etcd() {
        let text = |failure: Failure| match as_etcd(failure) {
            Failure::Status(status) if status.code() == Code::RESOURCE_EXHAUSTED => {
                status.message().to_owned()
            }
            other => panic!("{other:?}"),
        };
        // Only the kind of the error counts, not its words.
        let why = || "the disk of this busy replica is almost full".to_owned();
        assert_eq!(
            text(CallError::Full(why()).into()),
            "etcdserver: mvcc: database space exceeded"
        );
        assert_eq!(text(CallError::Busy(why()).into()), "etcdserver: too many requests");
        assert_eq!(text(busy("too many forwarded calls")), "etcdserver: too many requests");
        assert!(!text(range_failure(KvRangeError::TooLarge)).starts_with("etcdserver"));
    }

    #[test]
    fn no_failure_of_a_stream_is_final_for_its_client() {
        let why = || "why".to_owned();
        let errors =
            [CallError::NotLeader { leader: 0 }, CallError::Unavailable(why()), CallError::Unknown];
        for error in errors.into_iter().chain([
            CallError::Busy(why()),
            CallError::Full(why()),
            CallError::NotFound(why()),
        ]) {
            let Failure::Status(status) = try_again(error.into()) else {
                panic!("it has no status")
            };
            assert!(
                status.code() == Code::UNAVAILABLE && status.message() != message_of(NO_LEADER),
                "{status:?}"
            );
        }
    }
}
