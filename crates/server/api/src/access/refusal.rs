//! Why access control refuses a call.

use std::time::Duration;

use grpcio::RpcStatusCode;
use raftgrid_proto::v1::FailureReason;
use raftgrid_rpc::status::{failure, rate_limited, status};
use raftgrid_state_machine::RowsError;

use crate::failure::{Failure, not_found};

/// Each text is one line for the caller.
#[derive(Debug)]
pub(crate) enum Refusal {
    /// The caller has no token, or its connection belongs to another user.
    Anonymous(String),
    /// The token is malformed, wrong or expired.
    Token(String),
    /// The cluster doesn't have the token with this id.
    UnknownToken(String),
    /// No user has the certificate with this id.
    UnknownCertificate(String),
    /// The token of an admin.json that this replica didn't write.
    OtherHost,
    Role(String),
    /// The object belongs to another group, node or task.
    Object(String),
    /// (kind, id) of an object that doesn't exist.
    Missing(&'static str, String),
    /// The lease that the call names is not open.
    Lease(String),
    /// The caller may try again after this time.
    Rate(String, Duration),
    /// The check itself failed.
    Failed(Failure),
}

impl Refusal {
    /// Returns the label for metrics and the audit log. `None`: the call fails for an ordinary
    /// reason.
    pub(super) fn reason(&self) -> Option<&'static str> {
        match self {
            Self::Anonymous(_) => Some("anonymous"),
            Self::Token(_)
            | Self::UnknownToken(_)
            | Self::UnknownCertificate(_)
            | Self::OtherHost => Some("token"),
            Self::Role(_) => Some("role"),
            Self::Object(_) => Some("object"),
            Self::Lease(_) => Some("lease"),
            Self::Rate(..) => Some("rate"),
            Self::Missing(..) | Self::Failed(_) => None,
        }
    }

    /// Whether rows that lag could be the cause.
    pub(super) fn may_be_lag(&self) -> bool {
        matches!(self, Self::UnknownToken(_) | Self::Missing(..) | Self::Lease(_) | Self::Object(_))
    }
}

pub(super) const REASONS: [&str; 6] = ["anonymous", "token", "role", "object", "lease", "rate"];

impl From<Failure> for Refusal {
    fn from(failure: Failure) -> Self {
        Self::Failed(failure)
    }
}

impl From<RowsError> for Refusal {
    fn from(error: RowsError) -> Self {
        Self::Failed(error.into())
    }
}

impl From<Refusal> for Failure {
    fn from(refusal: Refusal) -> Self {
        Failure::Status(match refusal {
            Refusal::Anonymous(why) | Refusal::Token(why) => {
                status(RpcStatusCode::UNAUTHENTICATED, why)
            }
            Refusal::UnknownToken(id) => {
                let why = format!(
                    "token {id} was revoked, has expired or belongs to another cluster; get a \
                     new one"
                );
                status(RpcStatusCode::UNAUTHENTICATED, why)
            }
            Refusal::UnknownCertificate(id) => {
                let why = format!(
                    "no user has certificate {id}; an admin adds it with `gridctl user add \
                     --certificate`"
                );
                status(RpcStatusCode::UNAUTHENTICATED, why)
            }
            // Not UNAUTHENTICATED, so that a client goes on to the replica that knows the token.
            Refusal::OtherHost => {
                let why = "admin.json is valid only at the replica that wrote it, and only \
                           until that replica stops";
                status(RpcStatusCode::UNAVAILABLE, why)
            }
            Refusal::Role(why) | Refusal::Object(why) => {
                status(RpcStatusCode::PERMISSION_DENIED, why)
            }
            Refusal::Lease(why) => {
                failure(RpcStatusCode::FAILED_PRECONDITION, FailureReason::REASON_STALE_LEASE, why)
            }
            Refusal::Rate(why, wait) => rate_limited(&why, wait.as_millis() as u64 + 1),
            Refusal::Missing(kind, id) => return not_found(kind, &id),
            Refusal::Failed(failure) => return failure,
        })
    }
}
