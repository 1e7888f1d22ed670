//! Saves the replies to requests, so that a retried request takes effect only once.
//!
//! Old replies are deleted. A retry after that is refused with OUTCOME_UNKNOWN, never executed
//! again: the request id contains its creation time, which is compared with that of the newest
//! deleted reply.

use raftgrid_proto::limits::ID_BYTES_MAX;
use raftgrid_proto::v1::{
    BeginArtifact, Command, Command_oneof_kind, CommandReply, CommitArtifact, MetaRow, Outcome,
    PutSecret, RequestRow,
};
use twox_hash::XxHash3_128;

use crate::error::Fault;
use crate::keys;
use crate::limits::{
    REQUEST_AGE_MS_MAX, REQUEST_AHEAD_MS_MAX, REQUESTS_FORGOTTEN_PER_COMMAND, REQUESTS_MAX,
};
use crate::machine::Machine;
use crate::overlay::Layer;
use crate::position::Position;
use crate::read;
use crate::reply::{invalid, refuse};
use crate::rows::{Rows as _, RowsError, Table};
use crate::text_limits::encode;
use raftgrid_base::mutant;

/// Returns the creation time in a UUIDv7, in Unix milliseconds. `None` if it isn't a UUIDv7.
pub(crate) fn created_ms(request_id: &str) -> Option<u64> {
    let bytes = request_id.as_bytes();
    if bytes.len() != 36 {
        return None;
    }
    for (at, &byte) in bytes.iter().enumerate() {
        let right = match at {
            8 | 13 | 18 | 23 => byte == b'-',
            14 => byte == b'7',
            19 => matches!(byte, b'8' | b'9' | b'a' | b'b' | b'A' | b'B'),
            _ => byte.is_ascii_hexdigit(),
        };
        if !right {
            return None;
        }
    }
    let high = u64::from_str_radix(&request_id[..8], 16).ok()?;
    let low = u64::from_str_radix(&request_id[9..13], 16).ok()?;
    Some(high << 16 | low)
}

/// Identifies the content of a request. It doesn't include what the replica chooses for each try,
/// such as the placement of an artifact. A caller who forges a collision only gets its own old
/// reply.
fn digest(command: &Command) -> Vec<u8> {
    let same = match &command.kind {
        Some(Command_oneof_kind::begin_artifact(begin)) => {
            let same = BeginArtifact { placement: Vec::new(), expires_ms: 0, ..begin.clone() };
            Command { kind: Some(Command_oneof_kind::begin_artifact(same)), ..Command::default() }
        }
        // An interrupted try may have stored the same bytes as another artifact.
        Some(Command_oneof_kind::commit_artifact(commit)) if !commit.digest.is_empty() => {
            let same =
                CommitArtifact { artifact_id: 0, receipts: Vec::new().into(), ..commit.clone() };
            Command { kind: Some(Command_oneof_kind::commit_artifact(same)), ..Command::default() }
        }
        Some(Command_oneof_kind::kv_txn(txn)) if !txn.values.is_empty() => {
            let mut same = txn.clone();
            for value in same.values.iter_mut() {
                value.artifact_id = 0;
                value.receipts.clear();
            }
            Command { kind: Some(Command_oneof_kind::kv_txn(same)), ..Command::default() }
        }
        // Each try encrypts the value with another nonce.
        Some(Command_oneof_kind::put_secret(put)) => {
            let same = PutSecret { ciphertext: Vec::new(), ..put.clone() };
            Command { kind: Some(Command_oneof_kind::put_secret(same)), ..Command::default() }
        }
        kind => Command { kind: kind.clone(), ..Command::default() },
    };
    XxHash3_128::oneshot(&encode(&same)).to_le_bytes().to_vec()
}

/// Returns the saved reply of a request, or an error if the request must not be executed. `None`
/// means: execute it, then save its reply.
pub(crate) fn find_reply(
    machine: &Machine<'_>,
    command: &Command,
) -> Result<Option<CommandReply>, Fault> {
    let id = &command.request_id;
    if id.is_empty() {
        return Ok(None);
    }
    if command.principal.len() > ID_BYTES_MAX {
        return Err(invalid("principal", format!("at most {ID_BYTES_MAX} bytes")));
    }
    let created = created_ms(id).ok_or_else(|| invalid("request_id", "must be a UUIDv7"))?;
    if mutant::on("request_ids_forgotten") {
        return Ok(None);
    }
    if let Some(row) = read::request(&machine.rows, &keys::request(&command.principal, id))? {
        if row.command_digest != digest(command) {
            return Err(refuse(
                Outcome::ALREADY_EXISTS,
                format!("request {id} was another command"),
            ));
        }
        let mut reply = row.get_reply().clone();
        if reply.outcome == Outcome::OK {
            reply.outcome = Outcome::EXISTING;
        }
        return Ok(Some(reply));
    }
    if created < machine.meta.oldest_request_ms {
        let why =
            format!("request {id} is older than the answers that are kept; it is not executed");
        return Err(refuse(Outcome::OUTCOME_UNKNOWN, why));
    }
    Ok(None)
}

/// Saves the replies of an entry's commands.
#[derive(Default)]
pub(crate) struct SavedReplies {
    /// When the oldest reply was saved, once a command of this entry has read it. The next commands
    /// don't have to read it again.
    oldest_saved_ms: Option<u64>,
    /// How long replies are kept, from the current batch. 0: `REQUEST_AGE_MS_MAX`.
    pub(crate) age_ms: u64,
}

impl SavedReplies {
    /// Saves a reply and deletes old ones. EXHAUSTED isn't saved, because the request can succeed
    /// later.
    pub(crate) fn save(
        &mut self,
        rows: &mut Layer<'_>,
        meta: &mut MetaRow,
        position: Position,
        command: &Command,
        reply: &CommandReply,
    ) -> Result<(), RowsError> {
        if reply.outcome != Outcome::EXHAUSTED {
            let key = keys::request(&command.principal, &command.request_id);
            let mut row = RequestRow { command_digest: digest(command), ..RequestRow::default() };
            // The client's time can be far ahead, because cluster time stops while no replica runs.
            // One client must not make the requests of all others look too old.
            let ahead_max = meta.cluster_time_ms.saturating_add(REQUEST_AHEAD_MS_MAX);
            row.created_ms = created_ms(&command.request_id).unwrap_or(0).min(ahead_max);
            row.saved_ms = meta.cluster_time_ms;
            row.set_reply(reply.clone());
            rows.set(Table::Request, key.clone(), Some(encode(&row)));
            let age = keys::number(position.get());
            rows.note_absent(Table::RequestByAge, &age);
            rows.set(Table::RequestByAge, age, Some(key));
            meta.request_rows += 1;
        }
        self.delete_old(rows, meta)
    }

    fn delete_old(&mut self, rows: &mut Layer<'_>, meta: &mut MetaRow) -> Result<(), RowsError> {
        if self.oldest_saved_ms.is_some_and(|saved_ms| self.may_stay(meta, saved_ms)) {
            return Ok(());
        }
        self.oldest_saved_ms = None;
        let mut oldest = Vec::new();
        // A scan from the start of the table would have to skip all deleted rows.
        rows.scan(Table::RequestByAge, &keys::number(meta.requests_from), &[], &mut |age, key| {
            oldest.push((age.to_vec(), key.to_vec()));
            oldest.len() < REQUESTS_FORGOTTEN_PER_COMMAND
        })?;
        for (age, key) in oldest {
            let row = read::request(rows, &key)?
                .ok_or_else(|| RowsError("a request is in the index of ages only".to_owned()))?;
            if self.may_stay(meta, row.saved_ms) {
                self.oldest_saved_ms = Some(row.saved_ms);
                break;
            }
            rows.set(Table::Request, key, None);
            meta.requests_from = age.as_slice().try_into().map_or(0, u64::from_be_bytes);
            rows.set(Table::RequestByAge, age, None);
            meta.request_rows = meta.request_rows.saturating_sub(1);
            meta.oldest_request_ms = meta.oldest_request_ms.max(row.created_ms.saturating_add(1));
        }
        Ok(())
    }

    /// Returns whether the oldest reply, which was saved at `saved_ms`, can stay. Its age doesn't
    /// depend on the client's clock, nor on a jump of cluster time after an outage.
    fn may_stay(&self, meta: &MetaRow, saved_ms: u64) -> bool {
        let age_ms = if self.age_ms == 0 { REQUEST_AGE_MS_MAX } else { self.age_ms };
        let aged = saved_ms.saturating_add(age_ms) < meta.cluster_time_ms;
        meta.request_rows <= REQUESTS_MAX && !aged
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn creation_times_are_read_out_of_uuid_v7_only() {
        assert_eq!(created_ms("018f2d3c-4b5a-7abc-8def-0123456789ab"), Some(0x018f_2d3c_4b5a));
        for wrong in [
            "",
            "retry-1",
            "018f2d3c-4b5a-4abc-8def-0123456789ab",
            "018f2d3c-4b5a-7abc-cdef-0123456789ab",
            "018f2d3c+4b5a-7abc-8def-0123456789ab",
            "018f2d3c-4b5a-7abc-8def-0123456789aé",
        ] {
            assert_eq!(created_ms(wrong), None, "{wrong}");
        }
    }
}
