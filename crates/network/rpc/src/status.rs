//! gRPC statuses. Programs match on the status code and the [`FailureReason`], never on the
//! message.

use grpcio::{RpcStatus, RpcStatusCode};
use protobuf::Message;
pub use raftgrid_grpc::request::status;
use raftgrid_proto::v1::{CallStatus, CallStatusDetail, ErrorInfo, FailureReason};

const ERROR_INFO: &str = "type.googleapis.com/google.rpc.ErrorInfo";
const DOMAIN: &str = "raftgrid";
/// Metadata of `REASON_NO_LEADER`: host:port of the leader.
const LEADER: &str = "leader";
/// Metadata of `REASON_RATE_LIMITED`.
const RETRY_AFTER_MS: &str = "retry_after_ms";
/// Metadata of `REASON_IN_USE`.
const NEEDED_BY: &str = "needed_by";
const PREFIX: &str = "REASON_";

/// Returns INVALID_ARGUMENT with a message that names the field.
pub fn invalid(field: &str, why: impl std::fmt::Display) -> RpcStatus {
    status(RpcStatusCode::INVALID_ARGUMENT, format!("{field}: {why}"))
}

/// Returns a status with a reason for programs.
pub fn failure(
    code: RpcStatusCode,
    reason: FailureReason,
    message: impl Into<String>,
) -> RpcStatus {
    with_info(code, reason, message.into(), None)
}

/// Returns UNAVAILABLE, with the address of the leader (host:port) or "" if none is known.
pub fn no_leader(leader: &str, message: impl Into<String>) -> RpcStatus {
    let leader = (!leader.is_empty()).then(|| (LEADER.to_owned(), leader.to_owned()));
    with_info(RpcStatusCode::UNAVAILABLE, FailureReason::REASON_NO_LEADER, message.into(), leader)
}

/// Returns RESOURCE_EXHAUSTED for a caller that may try again after `retry_after_ms`.
pub fn rate_limited(why: &str, retry_after_ms: u64) -> RpcStatus {
    let message = format!("{why}; try again in {retry_after_ms} ms");
    let metadata = (RETRY_AFTER_MS.to_owned(), retry_after_ms.to_string());
    with_info(
        RpcStatusCode::RESOURCE_EXHAUSTED,
        FailureReason::REASON_RATE_LIMITED,
        message,
        Some(metadata),
    )
}

/// Returns RESOURCE_EXHAUSTED for a queue or a pool that is full for the moment.
pub fn busy(message: impl Into<String>) -> RpcStatus {
    failure(RpcStatusCode::RESOURCE_EXHAUSTED, FailureReason::REASON_BUSY, message)
}

/// Returns RESOURCE_EXHAUSTED for a disk, a budget or a limit that is used up.
pub fn full(message: impl Into<String>) -> RpcStatus {
    failure(RpcStatusCode::RESOURCE_EXHAUSTED, FailureReason::REASON_FULL, message)
}

/// Returns FAILED_PRECONDITION for an object that can't be deleted. `needed_by` is such as `job a`.
pub fn in_use(needed_by: String, message: String) -> RpcStatus {
    let metadata = Some((NEEDED_BY.to_owned(), needed_by));
    with_info(RpcStatusCode::FAILED_PRECONDITION, FailureReason::REASON_IN_USE, message, metadata)
}

fn with_info(
    code: RpcStatusCode,
    reason: FailureReason,
    message: String,
    metadata: Option<(String, String)>,
) -> RpcStatus {
    let info = ErrorInfo {
        reason: name(reason).to_owned(),
        domain: DOMAIN.to_owned(),
        metadata: metadata.into_iter().collect(),
        ..ErrorInfo::default()
    };
    let value = info.write_to_bytes().expect("a message without required fields can be encoded");
    let detail =
        CallStatusDetail { type_url: ERROR_INFO.to_owned(), value, ..CallStatusDetail::default() };
    let details = CallStatus {
        code: i32::from(code),
        message: message.clone(),
        details: vec![detail].into(),
        ..CallStatus::default()
    };
    let details =
        details.write_to_bytes().expect("a message without required fields can be encoded");
    RpcStatus::with_details(code, message, details)
}

fn info(status: &RpcStatus) -> Option<ErrorInfo> {
    let details = CallStatus::parse_from_bytes(status.details()).ok()?.details;
    let detail = details.iter().find(|detail| detail.type_url == ERROR_INFO)?;
    ErrorInfo::parse_from_bytes(&detail.value).ok().filter(|info| info.domain == DOMAIN)
}

/// Returns the reason of a failed call, or `REASON_UNSPECIFIED` if the server gave none.
pub fn reason(status: &RpcStatus) -> FailureReason {
    use protobuf::ProtobufEnum;
    let found = info(status).and_then(|info| {
        FailureReason::values().iter().find(|reason| name(**reason) == info.reason).copied()
    });
    found.unwrap_or(FailureReason::REASON_UNSPECIFIED)
}

/// Returns the leader's address (host:port), if the status names one.
pub fn leader(status: &RpcStatus) -> Option<String> {
    info(status).and_then(|mut info| info.metadata.remove(LEADER))
}

/// Returns who needs the object of a call, if the status says so.
pub fn needed_by(status: &RpcStatus) -> Option<String> {
    info(status)?.metadata.remove(NEEDED_BY)
}

/// Returns how long the caller should wait, if the status says so.
pub fn retry_after_ms(status: &RpcStatus) -> Option<u64> {
    info(status)?.metadata.get(RETRY_AFTER_MS)?.parse().ok()
}

/// Returns the name of a reason without its prefix, as `ErrorInfo` has it.
pub fn name(reason: FailureReason) -> &'static str {
    use protobuf::ProtobufEnum;
    let name = FailureReason::enum_descriptor_static().value_by_number(reason.value()).name();
    name.strip_prefix(PREFIX).unwrap_or(name)
}

#[cfg(test)]
mod tests {
    use protobuf::ProtobufEnum;

    use super::*;

    #[test]
    fn every_reason_and_the_leader_survive_the_wire_whatever_the_message_says() {
        for known in FailureReason::values() {
            let status = failure(RpcStatusCode::FAILED_PRECONDITION, *known, "any words");
            assert_eq!((reason(&status), status.message()), (*known, "any words"));
        }
        let status = no_leader("a:1", "leadership is changing");
        assert_eq!(
            (reason(&status), leader(&status).as_deref()),
            (FailureReason::REASON_NO_LEADER, Some("a:1"))
        );
        assert_eq!(leader(&no_leader("", "no leader")), None);
        let plain =
            RpcStatus::with_details(RpcStatusCode::INTERNAL, "x".to_owned(), b"garbage".to_vec());
        assert_eq!((reason(&plain), leader(&plain)), (FailureReason::REASON_UNSPECIFIED, None));
    }
}
