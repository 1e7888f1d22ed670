//! What the handler of a command reads and writes.

use protobuf::Message;
use raftgrid_proto::v1::{CommandReply, MetaRow, Outcome};

use crate::overlay::Layer;
use crate::position::Position;
use crate::reply::reply;
use crate::rows::Table;
use crate::text::encode;

/// The state as one command sees it. If the command is refused, its changes are dropped.
pub(crate) struct Machine<'a> {
    /// The rows, with all changes of the entry so far.
    pub(crate) rows: Layer<'a>,
    /// Clock and counters, written if the command is accepted.
    pub(crate) meta: MetaRow,
    /// The position of this command.
    pub(crate) position: Position,
    /// Who asked for the command. "": the cluster.
    pub(crate) principal: &'a str,
    /// The token that the command was sent with, or "".
    pub(crate) token_id: &'a str,
    /// The task that sent the command with its task token, or "".
    pub(crate) task_id: &'a str,
    /// Whether the sender may only change objects of its own group.
    pub(crate) confined: bool,
    /// UUIDv7, or "".
    pub(crate) request_id: &'a str,
    /// Number of changes of keys that this command made. They share a revision.
    pub(crate) kv_events: u32,
    /// Sequences of tasks that this command ended and that other tasks wait for. The waiting tasks
    /// are handled after the command.
    pub(crate) ended: Vec<u64>,
}

impl Machine<'_> {
    /// Cluster time in milliseconds.
    pub(crate) fn now_ms(&self) -> u64 {
        self.meta.cluster_time_ms
    }

    /// Cluster time in seconds, for the fields that legacy clients know.
    pub(crate) fn now_s(&self) -> i64 {
        (self.meta.cluster_time_ms / 1_000) as i64
    }

    /// Whether the command comes from the cluster itself, or from the admin of a replica's machine.
    pub(crate) fn is_trusted(&self) -> bool {
        self.principal.is_empty() && self.token_id.is_empty()
    }

    pub(crate) fn ok(&self) -> CommandReply {
        reply(Outcome::OK, self.position)
    }

    /// The reply if there is nothing to change. `position` is that of the last change.
    pub(crate) fn existing(&self, position: u64) -> CommandReply {
        reply(Outcome::EXISTING, Position::from(position))
    }

    pub(crate) fn put(&mut self, table: Table, key: Vec<u8>, row: &impl Message) {
        self.rows.set(table, key, Some(encode(row)));
    }

    pub(crate) fn put_bytes(&mut self, table: Table, key: Vec<u8>, value: Vec<u8>) {
        self.rows.set(table, key, Some(value));
    }

    pub(crate) fn delete(&mut self, table: Table, key: Vec<u8>) {
        self.rows.set(table, key, None);
    }
}
