//! KvCompact and KvSweep: delete the history of keys.
//!
//! A compaction makes the history before its revision unreadable at once. The leader has the rows
//! deleted some seconds later, so that watches which are nearly up to date can read on. This
//! happens in parts, in the order of the revisions.

use raftgrid_proto::v1::{CommandReply, KvCompact, KvEventRow, KvRefusal, KvRow, KvStateRow};

use super::txn::refused;
use crate::commands::artifacts::artifact_deletion;
use crate::error::{Fault, Handled};
use crate::keys;
use crate::limits::KV_SWEPT_PER_COMMAND;
use crate::machine::Machine;
use crate::read;
use crate::rows::{Rows as _, Table};
use crate::tables::KvTable;
use crate::views;

pub(crate) fn compact(machine: &mut Machine<'_>, command: &KvCompact) -> Handled {
    let mut state = read::kv_state(&machine.rows)?;
    if command.revision <= state.compacted {
        let why = format!("the history before revision {} was deleted already", state.compacted);
        return Err(refused(KvRefusal::KV_COMPACTED, why));
    }
    if command.revision > state.revision {
        return Err(refused(
            KvRefusal::KV_FUTURE_REVISION,
            format!("the newest revision is {}", state.revision),
        ));
    }
    if state.swept >= state.compacted {
        state.compacted_at_ms = machine.now_ms();
    }
    state.compacted = command.revision;
    KvTable::mark(&mut state, machine.now_ms());
    KvTable::put_state(machine, &state);
    Ok(CommandReply { number: command.revision, ..machine.ok() })
}

/// Deletes the next part of the compacted history: whole revisions.
pub(crate) fn sweep(machine: &mut Machine<'_>) -> Handled {
    let state = read::kv_state(&machine.rows)?;
    let part = changes(machine, state.swept, state.compacted, KV_SWEPT_PER_COMMAND)?;
    let complete = part.len() < KV_SWEPT_PER_COMMAND;
    let mut swept = part
        .last()
        .map_or(state.compacted, |(key, _)| keys::first_number(key).unwrap_or_default() + 1);
    for (key, change) in part {
        forget(machine, &change)?;
        KvTable::forget_event(machine, key);
    }
    if complete {
        swept = state.compacted;
        // A watch can begin at the compacted revision, so its changes stay. What they replaced
        // doesn't.
        for (_, change) in changes(machine, swept, swept + 1, usize::MAX)? {
            forget(machine, &change)?;
        }
    }
    let state = read::kv_state(&machine.rows)?;
    KvTable::put_state(machine, &KvStateRow { swept, ..state });
    Ok(CommandReply { number: swept, ..machine.ok() })
}

/// The first `most` changes with a revision in this range, and the others of the last revision,
/// with their keys in the table.
fn changes(
    machine: &Machine<'_>,
    from: u64,
    to: u64,
    most: usize,
) -> Result<Vec<(Vec<u8>, KvEventRow)>, Fault> {
    let mut found = Vec::<(Vec<u8>, KvEventRow)>::new();
    let mut failed = None;
    machine.rows.scan(
        Table::KvEvent,
        &keys::kv_event(from, 0),
        &keys::kv_event(to, 0),
        &mut |key, value| {
            if found.len() >= most && found.last().is_some_and(|(last, _)| last[..8] != key[..8]) {
                return false;
            }
            match read::decode(Table::KvEvent, value) {
                Ok(row) => found.push((key.to_vec(), row)),
                Err(error) => failed = Some(error),
            }
            failed.is_none()
        },
    )?;
    failed.map_or(Ok(found), |error| Err(error.into()))
}

/// Deletes the version that a change replaced, with its out-of-line value.
fn forget(machine: &mut Machine<'_>, change: &KvEventRow) -> Result<(), Fault> {
    if change.previous == 0 {
        return Ok(());
    }
    let Some(old) = KvTable::forget(machine, &change.key, change.previous)? else { return Ok(()) };
    if old.artifact_id == 0 || is_kept(machine, &old)? {
        return Ok(());
    }
    // A refusal would stop the sweep for all keys.
    let Some(mut artifact) = read::artifact(&machine.rows, old.artifact_id)? else { return Ok(()) };
    artifact.key.clear();
    artifact_deletion::release(machine, artifact)
}

/// Whether the next version kept the value.
fn is_kept(machine: &Machine<'_>, old: &KvRow) -> Result<bool, Fault> {
    let next = views::kv_version(&machine.rows, &old.key, old.replaced)?;
    Ok(next.is_some_and(|next| next.artifact_id == old.artifact_id))
}
