//! Failures of calls, and the gRPC status of each. `docs/reference/errors.md` lists them for users.

use grpcio::{RpcStatus, RpcStatusCode};
use raftgrid_proto::v1::{CommandReply, FailureReason, Outcome};
use raftgrid_replica::ports::CallError;
use raftgrid_rpc::chunk::ChunkError;
use raftgrid_rpc::status::{failure, full, in_use, reason, status};
use raftgrid_state_machine::RowsError;

#[derive(Clone, Debug)]
pub(crate) enum Failure {
    /// Only the leader can serve the call. The router forwards it.
    NotLeader {
        leader: u64,
    },
    /// UNAVAILABLE. The status names the leader, if it is known.
    Unavailable(String),
    Status(RpcStatus),
}

pub(crate) type Answer<T> = Result<T, Failure>;

impl Failure {
    /// What the client gets if its call panicked.
    pub(crate) fn panicked() -> Self {
        Self::Status(status(
            RpcStatusCode::INTERNAL,
            "the call panicked or was stopped; look at the replica's log",
        ))
    }

    pub(crate) fn code(&self) -> RpcStatusCode {
        match self {
            Self::NotLeader { .. } | Self::Unavailable(_) => RpcStatusCode::UNAVAILABLE,
            Self::Status(status) => status.code(),
        }
    }

    pub(crate) fn reason(&self) -> FailureReason {
        match self {
            Self::NotLeader { .. } | Self::Unavailable(_) => FailureReason::REASON_NO_LEADER,
            Self::Status(status) => reason(status),
        }
    }
}

impl From<CallError> for Failure {
    fn from(error: CallError) -> Self {
        let message = error.to_string();
        match error {
            CallError::NotLeader { leader } => Failure::NotLeader { leader },
            CallError::Unavailable(_) => Failure::Unavailable(message),
            // Not UNAVAILABLE: clients retry that, and without a request id a retry could run the
            // command twice.
            CallError::Unknown => {
                Failure::Status(status(RpcStatusCode::DEADLINE_EXCEEDED, message))
            }
            CallError::Busy(_) => Failure::Status(raftgrid_rpc::status::busy(message)),
            CallError::Full(_) => Failure::Status(full(message)),
            CallError::Invalid(_) => {
                Failure::Status(status(RpcStatusCode::INVALID_ARGUMENT, message))
            }
            CallError::Precondition(_) => {
                Failure::Status(status(RpcStatusCode::FAILED_PRECONDITION, message))
            }
            CallError::StaleLease(_) => Failure::Status(failure(
                RpcStatusCode::FAILED_PRECONDITION,
                FailureReason::REASON_STALE_LEASE,
                message,
            )),
            CallError::NotCaughtUp(_) => Failure::Status(failure(
                RpcStatusCode::FAILED_PRECONDITION,
                FailureReason::REASON_NOT_CAUGHT_UP,
                message,
            )),
            CallError::AlreadyExists(_) => {
                Failure::Status(status(RpcStatusCode::ALREADY_EXISTS, message))
            }
            CallError::NotFound(_) => Failure::Status(status(RpcStatusCode::NOT_FOUND, message)),
            CallError::OtherGroup(_) => {
                Failure::Status(status(RpcStatusCode::PERMISSION_DENIED, message))
            }
            CallError::TokenInvalid(_) => {
                Failure::Status(status(RpcStatusCode::UNAUTHENTICATED, message))
            }
            CallError::Internal(_) => Failure::Status(status(RpcStatusCode::INTERNAL, message)),
        }
    }
}

impl From<RowsError> for Failure {
    fn from(error: RowsError) -> Self {
        Failure::Status(status(RpcStatusCode::INTERNAL, error.to_string()))
    }
}

impl From<ChunkError> for Failure {
    fn from(error: ChunkError) -> Self {
        let code = match &error {
            ChunkError::Offset { .. } => RpcStatusCode::INVALID_ARGUMENT,
            ChunkError::TooLong(_) => RpcStatusCode::RESOURCE_EXHAUSTED,
            ChunkError::Checksum(_) | ChunkError::Short { .. } | ChunkError::Digest => {
                RpcStatusCode::DATA_LOSS
            }
        };
        let hint = if code == RpcStatusCode::DATA_LOSS { "; send the stream again" } else { "" };
        Failure::Status(status(code, format!("{error}{hint}")))
    }
}

impl From<RpcStatus> for Failure {
    fn from(status: RpcStatus) -> Self {
        Failure::Status(status)
    }
}

/// Returns INVALID_ARGUMENT with a message that names the field.
pub(crate) fn invalid(field: &str, why: impl std::fmt::Display) -> Failure {
    Failure::Status(raftgrid_rpc::status::invalid(field, why))
}

pub(crate) fn not_found(what: &str, id: &str) -> Failure {
    Failure::Status(status(RpcStatusCode::NOT_FOUND, format!("{what} {id:?} does not exist")))
}

/// Returns RESOURCE_EXHAUSTED for a queue or a pool that is full for the moment.
pub(crate) fn busy(why: impl std::fmt::Display) -> Failure {
    Failure::Status(raftgrid_rpc::status::busy(format!("{why}; try again later")))
}

/// Returns the reply if the command took effect, now or earlier. Otherwise returns the status of
/// its outcome.
pub(crate) fn accepted(mut reply: CommandReply) -> Answer<CommandReply> {
    use FailureReason as Reason;
    use RpcStatusCode as Code;
    let (code, reason) = match reply.get_outcome() {
        Outcome::OK | Outcome::EXISTING | Outcome::DUPLICATE | Outcome::OFFERED => {
            return Ok(reply);
        }
        Outcome::NOT_FOUND => (Code::NOT_FOUND, Reason::REASON_UNSPECIFIED),
        Outcome::ALREADY_EXISTS => (Code::ALREADY_EXISTS, Reason::REASON_UNSPECIFIED),
        Outcome::PRECONDITION if reply.reason == Reason::REASON_IN_USE => {
            return Err(in_use(reply.id, reply.message).into());
        }
        Outcome::PRECONDITION | Outcome::REJECTED => (Code::FAILED_PRECONDITION, reply.reason),
        Outcome::INVALID => (Code::INVALID_ARGUMENT, Reason::REASON_UNSPECIFIED),
        Outcome::EXHAUSTED => (Code::RESOURCE_EXHAUSTED, Reason::REASON_FULL),
        Outcome::STALE_LEASE => (Code::FAILED_PRECONDITION, Reason::REASON_STALE_LEASE),
        Outcome::OUTCOME_UNKNOWN => (Code::FAILED_PRECONDITION, Reason::REASON_OUTCOME_UNKNOWN),
        Outcome::MISMATCH => (Code::FAILED_PRECONDITION, Reason::REASON_MISMATCH),
        Outcome::STALE => (Code::FAILED_PRECONDITION, Reason::REASON_STALE),
        Outcome::TOKEN_INVALID => (Code::UNAUTHENTICATED, Reason::REASON_UNSPECIFIED),
        Outcome::OTHER_GROUP => (Code::PERMISSION_DENIED, Reason::REASON_UNSPECIFIED),
    };
    Err(Failure::Status(failure(code, reason, reply.take_message())))
}
