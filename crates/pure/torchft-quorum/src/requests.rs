//! Checks and compares requests. An error begins with the name of its field.

use protobuf::Message;
use raftgrid_proto::limits::ID_BYTES_MAX;
use raftgrid_proto::torchft::QuorumMember;
use raftgrid_proto::v1::{FormedQuorum, PollQuorumRequest, QuorumRequest};

use crate::limits::{
    HEARTBEAT_TIMEOUT_MS_MIN, MEMBER_BYTES_MAX, MEMBER_ID_BYTES_MAX, MEMBERS_MAX, QUORUM_BYTES_MAX,
    REQUEST_BYTES_MAX,
};

/// A request breaks a limit. The text names the field and the limit.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct InvalidRequest(String);

pub fn check_poll(poll: &PollQuorumRequest) -> Result<(), InvalidRequest> {
    check_line("name", &poll.lighthouse, ID_BYTES_MAX)?;
    let settings = poll.get_settings();
    if !(1..=MEMBERS_MAX).contains(&(settings.min_members as usize)) {
        return Err(InvalidRequest(format!("min replicas: must be between 1 and {MEMBERS_MAX}")));
    }
    if settings.heartbeat_timeout_ms < HEARTBEAT_TIMEOUT_MS_MIN {
        return Err(InvalidRequest(format!(
            "heartbeat timeout: must be at least {HEARTBEAT_TIMEOUT_MS_MIN}ms"
        )));
    }
    if poll.heartbeats.len() > MEMBERS_MAX {
        return Err(InvalidRequest(format!("heartbeats: must be at most {MEMBERS_MAX}")));
    }
    let is_too_large = |quorum: &FormedQuorum| {
        quorum.requests.len() > MEMBERS_MAX || quorum.compute_size() as usize > QUORUM_BYTES_MAX
    };
    if poll.delivered.as_ref().is_some_and(is_too_large) {
        return Err(InvalidRequest(format!(
            "delivered: must have at most {MEMBERS_MAX} members and {QUORUM_BYTES_MAX} bytes"
        )));
    }
    poll.heartbeats.iter().try_for_each(|id| check_id(id))?;
    poll.request.as_ref().map_or(Ok(()), |request| check_member(request.get_member()))?;
    if poll.get_request().compute_size().max(settings.compute_size()) as usize > REQUEST_BYTES_MAX {
        return Err(InvalidRequest(format!(
            "request and settings: each must have at most {REQUEST_BYTES_MAX} bytes"
        )));
    }
    Ok(())
}

pub fn check_member(member: &QuorumMember) -> Result<(), InvalidRequest> {
    if member.compute_size() as usize > MEMBER_BYTES_MAX {
        return Err(InvalidRequest(format!(
            "requester: must have at most {MEMBER_BYTES_MAX} bytes; send less data"
        )));
    }
    check_id(&member.replica_id)
}

pub fn check_id(id: &str) -> Result<(), InvalidRequest> {
    check_line("replica_id", id, MEMBER_ID_BYTES_MAX)
}

fn check_line(field: &str, text: &str, bytes_max: usize) -> Result<(), InvalidRequest> {
    if text.is_empty() || text.len() > bytes_max || text.contains(char::is_control) {
        return Err(InvalidRequest(format!(
            "{field}: must have 1 to {bytes_max} bytes, and no control characters"
        )));
    }
    Ok(())
}

pub(crate) fn member_id(request: &QuorumRequest) -> &str {
    &request.get_member().replica_id
}

/// Whether `known` is `request`, or a later call of the same member.
pub(crate) fn covers(known: &QuorumRequest, request: &QuorumRequest) -> bool {
    known.endpoint == request.endpoint
        && known.sequence >= request.sequence
        && member_id(known) == member_id(request)
}

pub(crate) fn is_newer(quorum: &FormedQuorum, than: Option<&FormedQuorum>) -> bool {
    than.is_none_or(|than| (quorum.term, quorum.formed_us) > (than.term, than.formed_us))
}
