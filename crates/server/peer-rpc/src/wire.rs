//! Errors of calls between replicas: the caller gets the same error as a local one.

use grpcio::{RpcStatus, RpcStatusCode};
use raftgrid_proto::v1::{FailureReason, PeerError, PeerError_Kind as Kind};
use raftgrid_replica::ports::CallError;
use raftgrid_rpc::status::{busy, full, reason, status};

/// Converts an error into the status of a stream.
pub(crate) fn as_status(error: CallError) -> RpcStatus {
    let (code, text) = match error {
        CallError::Busy(why) => return busy(why),
        CallError::Full(why) => return full(why),
        CallError::NotLeader { .. } => {
            (RpcStatusCode::ABORTED, "this replica does not lead".to_owned())
        }
        CallError::Unavailable(why) => (RpcStatusCode::UNAVAILABLE, why),
        CallError::Unknown => (RpcStatusCode::DEADLINE_EXCEEDED, String::new()),
        CallError::Invalid(why) => (RpcStatusCode::INVALID_ARGUMENT, why),
        CallError::Precondition(why) | CallError::StaleLease(why) | CallError::NotCaughtUp(why) => {
            (RpcStatusCode::FAILED_PRECONDITION, why)
        }
        CallError::AlreadyExists(why) => (RpcStatusCode::ALREADY_EXISTS, why),
        CallError::NotFound(why) => (RpcStatusCode::NOT_FOUND, why),
        CallError::OtherGroup(why) => (RpcStatusCode::PERMISSION_DENIED, why),
        CallError::TokenInvalid(why) => (RpcStatusCode::UNAUTHENTICATED, why),
        CallError::Internal(why) => (RpcStatusCode::INTERNAL, why),
    };
    status(code, text)
}

/// Returns the error that a status stands for.
fn decode(status: &RpcStatus) -> CallError {
    let text = status.message().to_owned();
    match status.code() {
        RpcStatusCode::ABORTED => CallError::NotLeader { leader: 0 },
        RpcStatusCode::UNAVAILABLE | RpcStatusCode::CANCELLED => CallError::Unavailable(text),
        RpcStatusCode::RESOURCE_EXHAUSTED if reason(status) == FailureReason::REASON_FULL => {
            CallError::Full(text)
        }
        RpcStatusCode::RESOURCE_EXHAUSTED => CallError::Busy(text),
        RpcStatusCode::DEADLINE_EXCEEDED => CallError::Unknown,
        RpcStatusCode::INVALID_ARGUMENT => CallError::Invalid(text),
        RpcStatusCode::FAILED_PRECONDITION => CallError::Precondition(text),
        RpcStatusCode::ALREADY_EXISTS => CallError::AlreadyExists(text),
        RpcStatusCode::NOT_FOUND => CallError::NotFound(text),
        code => CallError::Internal(format!("{code}: {text}")),
    }
}

/// Converts an error into the message that carries it to the calling replica.
pub(crate) fn to_message(error: CallError) -> PeerError {
    let (kind, message, leader) = match error {
        CallError::NotLeader { leader } => (Kind::NOT_LEADER, String::new(), leader),
        CallError::Unavailable(why) => (Kind::UNAVAILABLE, why, 0),
        CallError::Busy(why) => (Kind::BUSY, why, 0),
        CallError::Full(why) => (Kind::FULL, why, 0),
        CallError::Unknown => (Kind::UNKNOWN, String::new(), 0),
        CallError::Invalid(why) => (Kind::INVALID, why, 0),
        // Membership changes are forwarded as whole calls, and their statuses keep the reason code.
        CallError::Precondition(why) | CallError::NotCaughtUp(why) => (Kind::PRECONDITION, why, 0),
        // Only uploads fail in these ways, and they are never forwarded.
        CallError::OtherGroup(why) | CallError::TokenInvalid(why) => (Kind::PRECONDITION, why, 0),
        CallError::StaleLease(why) => (Kind::STALE_LEASE, why, 0),
        CallError::AlreadyExists(why) => (Kind::ALREADY_EXISTS, why, 0),
        CallError::NotFound(why) => (Kind::NOT_FOUND, why, 0),
        CallError::Internal(why) => (Kind::INTERNAL, why, 0),
    };
    PeerError { kind, message, leader, ..PeerError::default() }
}

/// Reverses `to_message`.
pub(crate) fn from_message(error: PeerError) -> CallError {
    match error.kind {
        Kind::NOT_LEADER => CallError::NotLeader { leader: error.leader },
        Kind::UNAVAILABLE => CallError::Unavailable(error.message),
        Kind::BUSY => CallError::Busy(error.message),
        Kind::FULL => CallError::Full(error.message),
        Kind::UNKNOWN => CallError::Unknown,
        Kind::INVALID => CallError::Invalid(error.message),
        Kind::PRECONDITION => CallError::Precondition(error.message),
        Kind::STALE_LEASE => CallError::StaleLease(error.message),
        Kind::ALREADY_EXISTS => CallError::AlreadyExists(error.message),
        Kind::NOT_FOUND => CallError::NotFound(error.message),
        Kind::INTERNAL => CallError::Internal(error.message),
    }
}

/// Converts the error of a call. If `served` is set, the peer may have served the call, and an
/// error that leaves this open becomes `Unknown`.
pub(crate) fn from_grpc(error: grpcio::Error, served: bool) -> CallError {
    match error {
        grpcio::Error::RpcFailure(status) => match status.code() {
            RpcStatusCode::UNAVAILABLE
            | RpcStatusCode::CANCELLED
            | RpcStatusCode::DEADLINE_EXCEEDED
                if served =>
            {
                CallError::Unknown
            }
            // No replica sends this code. gRPC gives it to a call that has lost its channel or
            // stream.
            RpcStatusCode::UNKNOWN if served => CallError::Unknown,
            RpcStatusCode::UNKNOWN => CallError::Unavailable(status.message().to_owned()),
            // gRPC also gives this code to a response that is too large.
            RpcStatusCode::RESOURCE_EXHAUSTED if served => CallError::Unknown,
            RpcStatusCode::DEADLINE_EXCEEDED => {
                CallError::Unavailable("the peer did not answer in time".to_owned())
            }
            _ => decode(&status),
        },
        _ if served => CallError::Unknown,
        other => CallError::Unavailable(other.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_response_that_is_too_large_leaves_the_outcome_open() {
        let error =
            grpcio::Error::RpcFailure(status(RpcStatusCode::RESOURCE_EXHAUSTED, "larger than max"));
        assert_eq!(from_grpc(error, true), CallError::Unknown);
    }

    #[test]
    fn a_lost_channel_is_no_fault_of_the_peer() {
        let error =
            || grpcio::Error::RpcFailure(status(RpcStatusCode::UNKNOWN, "Channel Destroyed"));
        assert_eq!(from_grpc(error(), true), CallError::Unknown);
        assert_eq!(
            from_grpc(error(), false),
            CallError::Unavailable("Channel Destroyed".to_owned())
        );
    }

    #[test]
    fn a_stream_tells_busy_from_full() {
        for error in [CallError::Busy("no space".to_owned()), CallError::Full("busy".to_owned())] {
            assert_eq!(
                from_grpc(grpcio::Error::RpcFailure(as_status(error.clone())), false),
                error
            );
        }
    }

    #[test]
    fn every_error_is_decoded_as_it_was_encoded() {
        let errors = [
            CallError::NotLeader { leader: 3 },
            CallError::Unavailable("a".to_owned()),
            CallError::Busy("b".to_owned()),
            CallError::Full("b".to_owned()),
            CallError::Unknown,
            CallError::Invalid("c".to_owned()),
            CallError::Precondition("d".to_owned()),
            CallError::StaleLease("g".to_owned()),
            CallError::NotFound("e".to_owned()),
            CallError::Internal("f".to_owned()),
        ];
        for error in errors {
            assert_eq!(from_message(to_message(error.clone())), error);
        }
    }
}
