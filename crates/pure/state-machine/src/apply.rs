//! Applies a log entry: runs its commands in order and returns the changed rows.
//!
//! Each command writes to its own layer, so a refused command changes nothing.

use protobuf::Message;
use raftgrid_proto::etcd::TxnRequest;
use raftgrid_proto::v1::{
    Command, Command_oneof_kind, CommandBatch, CommandReply, KvTxn, MetaRow, Outcome,
};

use crate::commands;
use crate::digest::StateDigest;
use crate::error::{ApplyError, Fault, Handled};
use crate::feed::Feed;
use crate::keys;
use crate::limits::COMMANDS_PER_ENTRY_MAX;
use crate::machine::Machine;
use crate::overlay::Layer;
use crate::position::Position;
use crate::precondition;
use crate::prefetch::prefetch;
use crate::read;
use crate::reply::reply;
use crate::requests;
use crate::row_cache::Memo;
use crate::rows::{Change, Rows, RowsError, Table};
use crate::text_limits::encode;

/// What an entry did.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Applied {
    /// The new value of each changed row. The caller must write all of them in one batch.
    pub changes: Vec<Change>,
    /// The changes of each command in turn, for all who follow the state. They are the same
    /// however commands are packed into entries. The `Meta` row comes last. The digest and the
    /// saved replies are left out.
    pub feed: Vec<Change>,
    /// For each payload, the replies to its commands.
    pub replies: Vec<Vec<CommandReply>>,
}

/// Applies entry `entry_index` to the rows that the previous entry left. Each payload is an encoded
/// `CommandBatch`. An error means that this replica can't follow the log and must stop.
pub fn apply(
    rows: &dyn Rows,
    entry_index: u64,
    payloads: &[impl AsRef<[u8]>],
) -> Result<Applied, ApplyError> {
    apply_payloads(rows, entry_index, payloads).map_err(|error| match error {
        ApplyError::Rows(cause) => ApplyError::EntryRows { index: entry_index, cause },
        named => named,
    })
}

fn apply_payloads(
    rows: &dyn Rows,
    entry_index: u64,
    payloads: &[impl AsRef<[u8]>],
) -> Result<Applied, ApplyError> {
    if payloads.is_empty() {
        return Ok(Applied::default());
    }
    let rows = &Memo::new(rows);
    let mut entry = Entry::new(rows)?;
    let mut replies = Vec::with_capacity(payloads.len());
    let mut ordinal = 0;
    for (at, payload) in payloads.iter().enumerate() {
        let batch = CommandBatch::parse_from_bytes(payload.as_ref()).map_err(|cause| {
            ApplyError::Payload { index: entry_index, payload: at, cause: cause.to_string() }
        })?;
        entry.begin_batch(&batch);
        prefetch(rows, batch.get_commands())?;
        let mut answers = Vec::with_capacity(batch.commands.len());
        for command in batch.get_commands() {
            answers.push(if ordinal < COMMANDS_PER_ENTRY_MAX {
                entry.execute(Position::new(entry_index, ordinal), command, commands::dispatch)?
            } else {
                too_many_commands(entry_index)
            });
            ordinal += 1;
        }
        replies.push(answers);
    }
    let feed = std::mem::take(&mut entry.feed);
    let changes = with_digest(rows, entry.into_layer())?;
    Ok(Applied { feed: feed.finish(&changes), changes, replies })
}

/// Refuses a command that gets no position, because the entry has too many. Leaders never propose
/// such an entry.
fn too_many_commands(entry_index: u64) -> CommandReply {
    let mut refusal =
        reply(Outcome::EXHAUSTED, Position::new(entry_index, COMMANDS_PER_ENTRY_MAX - 1));
    refusal.message =
        format!("an entry holds at most {COMMANDS_PER_ENTRY_MAX} commands; propose this one again");
    refusal
}

/// An entry while it is applied.
pub(crate) struct Entry<'a> {
    layer: Layer<'a>,
    feed: Feed,
    meta: MetaRow,
    saved: requests::SavedReplies,
}

impl<'a> Entry<'a> {
    pub(crate) fn new(rows: &'a dyn Rows) -> Result<Self, RowsError> {
        let meta = read::meta(rows)?;
        let saved = requests::SavedReplies::default();
        Ok(Self { layer: Layer::new(rows), feed: Feed::default(), meta, saved })
    }

    pub(crate) fn begin_batch(&mut self, batch: &CommandBatch) {
        self.meta.cluster_time_ms = if raftgrid_base::mutant::on("cluster_time_from_wall_clock") {
            batch.cluster_time_ms
        } else {
            self.meta.cluster_time_ms.max(batch.cluster_time_ms)
        };
        self.saved.age_ms = batch.request_age_ms;
    }

    /// Lets `handler` run the command, unless it has run before or its preconditions fail.
    pub(crate) fn execute(
        &mut self,
        position: Position,
        command: &Command,
        handler: impl FnOnce(&mut Machine<'_>, &Command_oneof_kind) -> Handled,
    ) -> Result<CommandReply, ApplyError> {
        let Some(kind) = &command.kind else {
            return Err(ApplyError::UnknownCommand { index: position.index() });
        };
        let mut machine = Machine {
            principal: &command.principal,
            token_id: &command.get_proof().token_id,
            task_id: &command.get_proof().get_lease().task_id,
            confined: command.confined,
            request_id: &command.request_id,
            ..Machine::of_cluster(Layer::new(&self.layer), self.meta.clone(), position)
        };
        // A saved reply comes first. The retry of a command that took effect must not get a
        // refusal.
        let checked = requests::find_reply(&machine, command).and_then(|saved| {
            match (saved, command.proof.as_ref()) {
                (None, Some(proof)) => commands::check_proof(&machine, proof).map(|()| None),
                (saved, _) => Ok(saved),
            }
        });
        match checked {
            Ok(None) => {}
            Ok(Some(reply)) => return Ok(reply),
            Err(Fault::Refused(reply)) => return Ok(with_position(*reply, position)),
            Err(Fault::Stop(error)) => return Err(error),
        }
        let handled =
            precondition::check(&machine.rows, command).and_then(|()| handler(&mut machine, kind));
        let reply = match handled {
            Ok(reply) => {
                let Machine { rows, meta, .. } = machine;
                let changes = rows.into_changes();
                self.meta = meta;
                self.feed.add(&self.layer, &changes)?;
                self.layer.absorb(changes);
                reply
            }
            Err(Fault::Refused(reply)) => with_position(*reply, position),
            Err(Fault::Stop(error)) => return Err(error),
        };
        if !command.request_id.is_empty() {
            self.saved.save(&mut self.layer, &mut self.meta, position, command, &reply)?;
        }
        Ok(reply)
    }

    pub(crate) fn into_layer(mut self) -> Layer<'a> {
        self.layer.set(Table::Meta, keys::ONLY.to_vec(), Some(encode(&self.meta)));
        self.layer
    }
}

/// Runs a transaction that only reads, on rows that it can't change. The reply is that of a
/// command.
pub fn read_kv_txn(rows: &dyn Rows, request: TxnRequest) -> Result<CommandReply, ApplyError> {
    let mut machine =
        Machine::of_cluster(Layer::new(rows), MetaRow::default(), Position::new(0, 0));
    let txn = KvTxn { request: Some(request).into(), ..KvTxn::default() };
    match commands::read_txn(&mut machine, &txn) {
        Ok(reply) => Ok(reply),
        Err(Fault::Refused(reply)) => Ok(*reply),
        Err(Fault::Stop(error)) => Err(error),
    }
}

fn with_position(mut reply: CommandReply, position: Position) -> CommandReply {
    if reply.position == 0 {
        reply.position = position.get();
    }
    reply
}

/// Returns the changes of the entry, followed by the digest of the new state.
pub(crate) fn with_digest(rows: &dyn Rows, entry: Layer<'_>) -> Result<Vec<Change>, RowsError> {
    let mut digest = match rows.get_ref(Table::Digest, keys::ONLY)? {
        Some(bytes) => StateDigest::from_bytes(&bytes)
            .ok_or_else(|| RowsError("the digest row is not 16 bytes".to_owned()))?,
        None => StateDigest::default(),
    };
    let mut changes = Vec::new();
    for (change, old) in entry.into_effective()? {
        if let Some(old) = old {
            digest.subtract_row(change.table, &change.key, &old);
        }
        if let Some(new) = &change.value {
            digest.add_row(change.table, &change.key, new);
        }
        changes.push(change);
    }
    if !changes.is_empty() {
        changes.push(Change {
            table: Table::Digest,
            key: keys::ONLY.to_vec(),
            value: Some(digest.to_bytes()),
        });
    }
    Ok(changes)
}

/// Computes the digest from all rows. `check_invariants` compares it with the stored one.
pub(crate) fn full_digest(rows: &dyn Rows) -> Result<Vec<u8>, RowsError> {
    let mut digest = StateDigest::default();
    for table in crate::rows::TABLES {
        if table != Table::Digest {
            rows.scan(table, &[], &[], &mut |key, value| {
                digest.add_row(table, key, value);
                true
            })?;
        }
    }
    Ok(digest.to_bytes())
}
