//! Creates a log, and loads an existing one at boot.

use raftgrid_raft_driver::{HardState, Index, Term};

use crate::disk::{Batch, Direction, DiskResult, LogDb};
use crate::layout::parse_state;
use crate::log::records::{
    BASE, Base, ENTRY_END, HARD_STATE, RUN_END, TRUNCATED, decode_base, decode_entry,
    decode_hard_state, decode_position, decode_term, encode_base, encode_hard_state,
    encode_position, entry_key, key_index, run_key,
};
use crate::log::window::Window;

/// The records of a log can be read, but are invalid or contradict each other.
#[derive(Debug)]
pub(crate) struct CorruptLog(pub String);

/// Returns the base of a log, or `None` if the log is new.
pub(crate) fn read_base(db: &impl LogDb) -> DiskResult<Result<Option<Base>, CorruptLog>> {
    let Some(value) = db.get(BASE)? else {
        return Ok(Ok(None));
    };
    let base = decode_base(&value).filter(|base| parse_state(&base.state_dir).is_some());
    Ok(base.map(Some).ok_or_else(|| CorruptLog("the record of its base is invalid".to_owned())))
}

/// Writes the base of a new log, in one synced batch.
pub(crate) fn create(db: &impl LogDb, base: &Base, hard_state: &HardState) -> DiskResult<()> {
    let mut batch = Batch::default();
    batch.put(BASE, encode_base(base));
    batch.put(TRUNCATED, encode_position(base.snapshot.index, base.snapshot.term));
    batch.put(HARD_STATE, encode_hard_state(hard_state));
    db.write(&batch)?;
    db.sync()
}

/// Reads the bounds, terms and hard state, and checks that they match. `synced` is an index up to
/// which the log was durable.
pub(crate) fn load(
    db: &impl LogDb,
    base: Base,
    synced: Index,
) -> DiskResult<Result<Window, CorruptLog>> {
    end_before_gap(db, synced)?;
    let truncated = db.get(TRUNCATED)?;
    let hard_state = db.get(HARD_STATE)?;
    let first = edge(db, Direction::Up)?;
    let last = edge(db, Direction::Down)?;
    let (runs, runs_good) = read_runs(db)?;
    let Some(truncated) = truncated.as_deref().and_then(decode_position) else {
        return Ok(Err(CorruptLog("the record of its start is invalid".into())));
    };
    let Some(hard_state) = hard_state.as_deref().and_then(decode_hard_state) else {
        return Ok(Err(CorruptLog("its hard state is invalid".into())));
    };
    let (first, last) = match (first, last) {
        (None, None) => (None, truncated),
        (Some(Some(first)), Some(Some(last))) => (Some(first), last),
        _ => return Ok(Err(CorruptLog("an entry is invalid".into()))),
    };
    let rising = runs.windows(2).all(|pair| pair[0].0 < pair[1].0 && pair[0].1 < pair[1].1);
    let fits = truncated.0 >= base.snapshot.index
        && runs_good
        && rising
        && first.is_none_or(|first| first.0 == truncated.0 + 1 && first.1 >= truncated.1)
        && runs.first().copied() == first
        && runs.last().map_or(last == truncated, |run| run.0 <= last.0 && run.1 == last.1);
    if !fits {
        return Ok(Err(CorruptLog(format!(
            "start {truncated:?}, first entry {first:?}, last entry {last:?} and {} runs of \
             terms do not match",
            runs.len()
        ))));
    }
    Ok(Ok(Window::new(base, truncated, last.0, runs, hard_state)))
}

/// Returns the valid runs up to the first invalid one, and whether all are valid.
fn read_runs(db: &impl LogDb) -> DiskResult<(Vec<(Index, Term)>, bool)> {
    let mut runs = Vec::new();
    let mut runs_good = true;
    db.scan(&run_key(0), RUN_END, Direction::Up, &mut |key, value| {
        match key_index(key).zip(decode_term(value)) {
            Some(run) => runs.push(run),
            None => runs_good = false,
        }
        runs_good
    })?;
    Ok((runs, runs_good))
}

/// Deletes what follows the first gap in the log after `synced`.
///
/// After a power cut, the end of one write-ahead file can be missing although the next file exists.
/// The missing batches were not durable, so this replica has not acknowledged them, nor anything
/// after them. If the log kept its last entries, the replica would acknowledge them with the
/// missing ones to the next leader.
fn end_before_gap(db: &impl LogDb, synced: Index) -> DiskResult<()> {
    let truncated = db.get(TRUNCATED)?.as_deref().and_then(decode_position);
    let hard_state = db.get(HARD_STATE)?.as_deref().and_then(decode_hard_state);
    // `load` reports invalid records.
    let (Some(truncated), Some(mut hard_state)) = (truncated, hard_state) else { return Ok(()) };
    let (runs, _) = read_runs(db)?;
    let mut next = synced.max(truncated.0) + 1;
    let mut has_gap = false;
    db.scan(&entry_key(next), ENTRY_END, Direction::Up, &mut |key, value| {
        let Some(entry) = key_index(key).and_then(|index| decode_entry(index, value)) else {
            return false;
        };
        // If the missing batch replaced entries of an earlier term, the old ones are still there.
        let term = runs[..runs.partition_point(|run| run.0 <= next)].last().map(|run| run.1);
        has_gap = entry.index != next || Some(entry.term) != term;
        next += u64::from(!has_gap);
        !has_gap
    })?;
    if !has_gap {
        return Ok(());
    }
    let mut batch = Batch::default();
    batch.delete_range(entry_key(next), ENTRY_END);
    batch.delete_range(run_key(next), RUN_END);
    hard_state.commit = hard_state.commit.min(next - 1);
    batch.put(HARD_STATE, encode_hard_state(&hard_state));
    db.write(&batch)?;
    db.sync()
}

/// Returns (index, term) of the first or last entry: `None` if there are no entries, `Some(None)`
/// if the entry is invalid.
#[allow(clippy::option_option, reason = "no entry and an invalid entry are different results")]
fn edge(db: &impl LogDb, direction: Direction) -> DiskResult<Option<Option<(Index, Term)>>> {
    let mut found = None;
    db.scan(&entry_key(0), ENTRY_END, direction, &mut |key, value| {
        let entry = key_index(key).and_then(|index| decode_entry(index, value));
        found = Some(entry.map(|entry| (entry.index, entry.term)));
        false
    })?;
    Ok(found)
}
