mod rules;
mod simulation;

use raftgrid_proto::torchft::QuorumMember;
use raftgrid_proto::v1::{PollQuorumRequest, QuorumRequest, QuorumSettings};

const HEARTBEAT_TIMEOUT_MS: u64 = 4_000;

fn request(id: &str, sequence: u64) -> QuorumRequest {
    let member = QuorumMember { replica_id: id.to_owned(), ..QuorumMember::default() };
    QuorumRequest { sequence, member: Some(member).into(), ..QuorumRequest::default() }
}

fn empty_poll(min_members: u32, join_timeout_ms: u64) -> PollQuorumRequest {
    let heartbeat_timeout_ms = HEARTBEAT_TIMEOUT_MS;
    let settings = QuorumSettings {
        min_members,
        join_timeout_ms,
        heartbeat_timeout_ms,
        ..QuorumSettings::default()
    };
    PollQuorumRequest {
        lighthouse: "job".to_owned(),
        settings: Some(settings).into(),
        ..PollQuorumRequest::default()
    }
}
