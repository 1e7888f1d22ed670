//! What the handler of a command reads and writes.

use protobuf::Message;
use raftgrid_proto::v1::{CommandReply, MetaRow, Outcome};

use crate::error::{Fault, Handled};
use crate::overlay::Layer;
use crate::position::Position;
use crate::reply::reply;
use crate::rows::Table;
use crate::text_limits::encode;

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
    /// Also handled after the command.
    pub(crate) training_events: Vec<TrainingEvent>,
}

/// What has happened to a task that stands for a train job, or to that job. Each has its sequence.
#[derive(Clone, Copy)]
pub(crate) enum TrainingEvent {
    /// Its other dependencies are met.
    TaskReady(u64),
    TaskEnded(u64),
    /// The job or one of its trainers has ended.
    JobChanged(u64),
}

impl<'a> Machine<'a> {
    /// The state as a command of the cluster itself sees it.
    pub(crate) fn of_cluster(rows: Layer<'a>, meta: MetaRow, position: Position) -> Self {
        Self {
            rows,
            meta,
            position,
            principal: "",
            token_id: "",
            task_id: "",
            confined: false,
            request_id: "",
            kv_events: 0,
            ended: Vec::new(),
            training_events: Vec::new(),
        }
    }

    /// Whether all replicas know the rules of this cluster version.
    pub(crate) fn has_version(&self, version: u64) -> bool {
        self.meta.cluster_version >= version
    }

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

    /// Runs a part of the command as another principal. If that part is refused, only its changes
    /// are dropped, and the inner result has the refusal.
    pub(crate) fn try_as(
        &mut self,
        principal: &str,
        part: impl FnOnce(&mut Machine<'_>) -> Handled,
    ) -> Result<Result<CommandReply, CommandReply>, Fault> {
        let mut inner = Machine {
            principal,
            kv_events: self.kv_events,
            ..Machine::of_cluster(Layer::new(&self.rows), self.meta.clone(), self.position)
        };
        match part(&mut inner) {
            Ok(reply) => {
                let Machine { rows, meta, kv_events, ended, training_events, .. } = inner;
                let changes = rows.into_changes();
                self.rows.absorb(changes);
                self.meta = meta;
                self.kv_events = kv_events;
                self.ended.extend(ended);
                self.training_events.extend(training_events);
                Ok(Ok(reply))
            }
            Err(Fault::Refused(refusal)) => Ok(Err(*refusal)),
            Err(stop) => Err(stop),
        }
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
