//! Errors of calls.

use std::time::Duration;

use raftgrid_proto::v1::FailureReason;
use raftgrid_rpc::chunk::ChunkError;
use raftgrid_rpc::grpcio::{self, RpcStatus, RpcStatusCode};
use raftgrid_rpc::status;

/// Why a call failed. `retryable` says whether the same call may succeed later.
#[derive(Debug, thiserror::Error)]
pub enum ClientError {
    /// The list of endpoints is empty, or contains something else than host:port.
    #[error("invalid endpoints: {0}; use --endpoints HOST:PORT[,HOST:PORT…] or RAFTGRID_ENDPOINTS")]
    Endpoints(String),
    /// No replica served the call before the deadline.
    #[error(
        "no replica at {endpoints} served the call within {waited_ms} ms: {cause}; check \
         `gridctl cluster status`"
    )]
    Unavailable {
        /// The endpoints that were tried.
        endpoints: String,
        /// How long the client has tried.
        waited_ms: u128,
        /// The last error.
        cause: String,
        /// host:port of the leader, if the last error named it.
        leader: Option<String>,
    },
    /// DEADLINE_EXCEEDED. The outcome is unknown; a retry with the same request id returns it.
    #[error("no answer in time: {0}; retry with the same request id")]
    Deadline(String),
    /// INVALID_ARGUMENT or OUT_OF_RANGE. The message begins with the name of the field.
    #[error("invalid request: {0}")]
    Invalid(String),
    /// NOT_FOUND.
    #[error("not found: {0}")]
    NotFound(String),
    /// ALREADY_EXISTS.
    #[error("it already exists: {0}; choose another name")]
    AlreadyExists(String),
    /// `REASON_STALE_LEASE`. The caller no longer holds the lease for which it writes, and must
    /// stop.
    #[error("the lease was lost: {0}")]
    StaleLease(String),
    /// `REASON_OUTCOME_UNKNOWN`. The request was served before, and its answer is no longer kept.
    #[error("the outcome is no longer known: {0}; look at the state")]
    OutcomeUnknown(String),
    /// FAILED_PRECONDITION or ABORTED.
    #[error("the current state doesn't allow it: {0}")]
    Precondition(String),
    /// `REASON_IN_USE`. `needed_by` is `job ID`, `task ID` or `schedule ID`, unless there are many.
    #[error("the current state doesn't allow it: {cause}")]
    InUse {
        /// The server's message.
        cause: String,
        /// What still needs the object.
        needed_by: String,
    },
    /// `REASON_AMBIGUOUS`. The name stands for several objects.
    #[error("the current state doesn't allow it: {0}")]
    Ambiguous(String),
    /// RESOURCE_EXHAUSTED. A queue or a pool is full for the moment.
    #[error("the server is at a limit: {0}")]
    Busy(String),
    /// `REASON_FULL`. A disk, a budget or a limit is used up.
    #[error("the server is at a limit: {0}")]
    Full(String),
    /// `REASON_RATE_LIMITED`, and the wait doesn't fit into the time that the call has left.
    #[error("gave up waiting for a rate limit: {cause}")]
    RateLimited {
        /// The server's message.
        cause: String,
        /// The wait that the server asks for.
        retry_after: Duration,
    },
    /// UNIMPLEMENTED.
    #[error("the server doesn't have this call: {0}; it may need an upgrade")]
    Unimplemented(String),
    /// PERMISSION_DENIED or UNAUTHENTICATED.
    #[error("not allowed: {0}")]
    Denied(String),
    /// INTERNAL or UNKNOWN. The server's log says more.
    #[error("the server failed: {0}; look at its log")]
    Internal(String),
    /// The bytes of a stream are corrupt or incomplete. The client retries until the deadline.
    #[error("the received bytes are wrong: {0}")]
    Bytes(#[from] ChunkError),
    /// Reading or writing a local file failed.
    #[error("failed to read or write: {0}")]
    Io(#[from] std::io::Error),
    /// A watch can't continue, because changes that it missed are no longer kept.
    #[error(
        "the watch can't continue: changes after its position are no longer kept; start it again"
    )]
    Compacted,
}

impl ClientError {
    /// Whether the same call may succeed at another endpoint or later.
    pub fn retryable(&self) -> bool {
        match self {
            Self::Unavailable { .. }
            | Self::Deadline(_)
            | Self::Busy(_)
            | Self::Full(_)
            | Self::RateLimited { .. }
            | Self::Bytes(_) => true,
            Self::Endpoints(_)
            | Self::Invalid(_)
            | Self::NotFound(_)
            | Self::AlreadyExists(_)
            | Self::StaleLease(_)
            | Self::OutcomeUnknown(_)
            | Self::Precondition(_)
            | Self::InUse { .. }
            | Self::Ambiguous(_)
            | Self::Unimplemented(_)
            | Self::Denied(_)
            | Self::Internal(_)
            | Self::Io(_)
            | Self::Compacted => false,
        }
    }

    /// Returns how long the server wants the client to wait. Zero if it hasn't said so.
    pub(crate) fn retry_after(&self) -> Duration {
        match self {
            Self::RateLimited { retry_after, .. } => *retry_after,
            _ => Duration::ZERO,
        }
    }

    /// Converts an error of a call to `endpoint`.
    pub(crate) fn from_rpc(endpoint: &str, error: grpcio::Error) -> Self {
        match error {
            grpcio::Error::RpcFailure(status) => Self::from_status(endpoint, &status),
            other => Self::unavailable(endpoint, other.to_string()),
        }
    }

    pub(crate) fn unavailable(endpoint: &str, cause: String) -> Self {
        Self::Unavailable { endpoints: endpoint.to_owned(), waited_ms: 0, cause, leader: None }
    }

    fn from_status(endpoint: &str, status: &RpcStatus) -> Self {
        let message = status.message().to_owned();
        match status.code() {
            // A server that shuts down cancels its calls. This client never looks at calls that it
            // has cancelled itself. gRPC says UNKNOWN if a call has lost its channel or stream.
            RpcStatusCode::UNAVAILABLE | RpcStatusCode::CANCELLED | RpcStatusCode::UNKNOWN => {
                Self::Unavailable {
                    endpoints: endpoint.to_owned(),
                    waited_ms: 0,
                    cause: message,
                    leader: status::leader(status),
                }
            }
            // The bytes are corrupt in transit or on one replica's disk, so another attempt may
            // succeed.
            RpcStatusCode::DATA_LOSS => {
                Self::unavailable(endpoint, format!("corrupt bytes: {message}"))
            }
            RpcStatusCode::DEADLINE_EXCEEDED => Self::Deadline(message),
            RpcStatusCode::INVALID_ARGUMENT | RpcStatusCode::OUT_OF_RANGE => Self::Invalid(message),
            RpcStatusCode::NOT_FOUND => Self::NotFound(message),
            RpcStatusCode::ALREADY_EXISTS => Self::AlreadyExists(message),
            RpcStatusCode::FAILED_PRECONDITION | RpcStatusCode::ABORTED => {
                match status::reason(status) {
                    FailureReason::REASON_STALE_LEASE => Self::StaleLease(message),
                    FailureReason::REASON_OUTCOME_UNKNOWN => Self::OutcomeUnknown(message),
                    FailureReason::REASON_IN_USE => Self::InUse {
                        cause: message,
                        needed_by: status::needed_by(status).unwrap_or_default(),
                    },
                    FailureReason::REASON_AMBIGUOUS => Self::Ambiguous(message),
                    _ => Self::Precondition(message),
                }
            }
            RpcStatusCode::RESOURCE_EXHAUSTED => match status::retry_after_ms(status) {
                Some(ms) => {
                    Self::RateLimited { cause: message, retry_after: Duration::from_millis(ms) }
                }
                None if status::reason(status) == FailureReason::REASON_FULL => Self::Full(message),
                None => Self::Busy(message),
            },
            RpcStatusCode::UNIMPLEMENTED => Self::Unimplemented(message),
            RpcStatusCode::PERMISSION_DENIED | RpcStatusCode::UNAUTHENTICATED => {
                Self::Denied(message)
            }
            code => Self::Internal(format!("{code}: {message}")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_reason_and_not_the_message_says_that_a_lease_is_stale() {
        let error = |reason, message: &str| {
            let status = status::failure(RpcStatusCode::FAILED_PRECONDITION, reason, message);
            ClientError::from_rpc("a:1", grpcio::Error::RpcFailure(status))
        };
        let stale = error(FailureReason::REASON_STALE_LEASE, "any words");
        assert!(matches!(stale, ClientError::StaleLease(_)) && !stale.retryable());
        let other =
            error(FailureReason::REASON_UNSPECIFIED, "STALE_LEASE in the message means nothing");
        assert!(matches!(other, ClientError::Precondition(_)) && !other.retryable());
    }

    #[test]
    fn only_errors_that_may_pass_are_retryable() {
        let error =
            |code| ClientError::from_rpc("a:1", grpcio::Error::RpcFailure(RpcStatus::new(code)));
        for code in [
            RpcStatusCode::UNAVAILABLE,
            RpcStatusCode::DEADLINE_EXCEEDED,
            RpcStatusCode::CANCELLED,
            RpcStatusCode::UNKNOWN,
            RpcStatusCode::RESOURCE_EXHAUSTED,
            RpcStatusCode::DATA_LOSS,
        ] {
            assert!(error(code).retryable(), "{code}");
        }
        for code in [
            RpcStatusCode::INVALID_ARGUMENT,
            RpcStatusCode::NOT_FOUND,
            RpcStatusCode::UNIMPLEMENTED,
        ] {
            assert!(!error(code).retryable(), "{code}");
        }
    }
}
