//! Creates commands and batches to propose.

use protobuf::RepeatedField;
use raftgrid_proto::v1::{Command, Command_oneof_kind, CommandBatch};

use crate::text_limits::encode;

/// A command of the cluster itself, without a principal and a request id.
pub fn command(kind: Command_oneof_kind) -> Command {
    Command { kind: Some(kind), ..Command::default() }
}

/// A command for `principal`. `request_id` is a UUIDv7. It can be "" if applying the command twice
/// has no further effect.
pub fn command_for(principal: &str, request_id: &str, kind: Command_oneof_kind) -> Command {
    Command {
        principal: principal.to_owned(),
        request_id: request_id.to_owned(),
        kind: Some(kind),
        ..Command::default()
    }
}

/// One proposal. `cluster_time_ms` is the leader's time.
pub fn batch(cluster_time_ms: u64, commands: Vec<Command>) -> CommandBatch {
    CommandBatch {
        cluster_time_ms,
        commands: RepeatedField::from_vec(commands),
        ..CommandBatch::default()
    }
}

/// One proposal, encoded as a payload for `apply`.
pub fn encode_batch(cluster_time_ms: u64, commands: Vec<Command>) -> Vec<u8> {
    encode(&batch(cluster_time_ms, commands))
}
