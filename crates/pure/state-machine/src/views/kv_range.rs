//! Reads a range of keys, as they are now or were at an older revision.

use std::cmp::Ordering;

use raftgrid_proto::etcd::{
    KeyValue, RangeRequest, RangeRequest_SortOrder as Order, RangeRequest_SortTarget as Target,
};
use raftgrid_proto::v1::{KvRow, KvStateRow};

use crate::keys;
use crate::limits::KV_ROW_MEMORY_BYTES;
use crate::read;
use crate::rows::{Rows, RowsError, Table};
use crate::text_limits::{encode, sha256};

/// The keys in a range.
#[derive(Debug, Default)]
pub struct KvRange {
    /// The store's newest revision.
    pub revision: u64,
    pub rows: Vec<KvRow>,
    /// All keys in the range, without limit and filters.
    pub count: u64,
    /// Whether the limit left some out.
    pub more: bool,
}

impl KvRange {
    /// Returns the memory that the rows take, with their out-of-line values.
    pub fn bytes(&self) -> usize {
        self.rows.iter().map(returned_bytes).sum()
    }
}

/// How many keys a range has from a key on, at one revision. That never changes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KvCount {
    pub revision: u64,
    pub key: Vec<u8>,
    pub range_end: Vec<u8>,
    pub count: u64,
}

impl KvCount {
    /// Whether the request asks for a page of the counted keys.
    pub fn covers(&self, request: &RangeRequest) -> bool {
        let (from, to) = bounds(&request.key, &request.range_end);
        let same_range = request.range_end == self.range_end && !self.range_end.is_empty();
        let within = !self.key.is_empty() && self.key <= from && (to.is_empty() || from < to);
        let is_page = request.limit > 0 && is_in_order(request) && !request.count_only;
        same_range && within && is_page && u64::try_from(request.revision) == Ok(self.revision)
    }
}

fn is_in_order(request: &RangeRequest) -> bool {
    request.sort_target == Target::KEY && request.sort_order != Order::DESCEND
}

#[derive(Debug, Clone, thiserror::Error)]
pub enum KvRangeError {
    #[error("the history before revision {0} was deleted")]
    Compacted(u64),
    #[error("the newest revision is {0}")]
    Future(u64),
    /// The budget is used up.
    #[error("too many keys, or too large values; read or change them in parts")]
    TooLarge,
    #[error(transparent)]
    Rows(#[from] RowsError),
}

/// Returns the first key of a range, and the first key after it. An empty end is the end of the
/// table.
pub(crate) fn bounds(key: &[u8], range_end: &[u8]) -> (Vec<u8>, Vec<u8>) {
    let end = match range_end {
        [] => [key, &[0]].concat(),
        [0] => Vec::new(),
        end => end.to_vec(),
    };
    (key.to_vec(), end)
}

/// What reads may take together.
#[derive(Clone, Copy, Debug)]
pub struct KvBudget {
    /// Rows that are visited.
    pub rows: usize,
    /// Memory for the rows that are returned.
    pub bytes: usize,
}

/// Returns the revision that a request means with `wanted`. 0 and less: the newest one.
fn readable_revision(state: &KvStateRow, wanted: i64) -> Result<u64, KvRangeError> {
    match u64::try_from(wanted) {
        Err(_) | Ok(0) => Ok(state.revision),
        Ok(at) if at > state.revision => Err(KvRangeError::Future(state.revision)),
        Ok(at) if at < state.compacted => Err(KvRangeError::Compacted(state.compacted)),
        Ok(at) => Ok(at),
    }
}

/// Whether this was the version of its key at a revision. The current version has no `replaced`.
fn was_current(row: &KvRow, at: u64) -> bool {
    row.revision <= at
        && (row.replaced == 0
            || at < row.replaced + u64::from(raftgrid_base::mutant::on("replaced_version_read")))
}

/// Reads the range that the request describes. With a limit, the memory doesn't depend on the size
/// of the range.
pub fn kv_range(
    rows: &dyn Rows,
    request: &RangeRequest,
    budget: &mut KvBudget,
) -> Result<KvRange, KvRangeError> {
    read_range(rows, request, budget, true)
}

/// Like `kv_range`, for a request that `known` covers. It reads no key after the page.
pub fn kv_page(
    rows: &dyn Rows,
    request: &RangeRequest,
    known: &KvCount,
    budget: &mut KvBudget,
) -> Result<KvRange, KvRangeError> {
    assert!(known.covers(request), "the count belongs to another range");
    let mut passed = 0;
    if known.key < request.key {
        let key = known.key.clone();
        let range_end = request.key.clone();
        let before = RangeRequest { key, range_end, count_only: true, ..request.clone() };
        passed = kv_range(rows, &before, budget)?.count;
    }
    Ok(KvRange { count: known.count - passed, ..read_range(rows, request, budget, false)? })
}

/// Calls `visit` with the current version of each key of a range, until it returns false. Keeps
/// none.
pub(crate) fn kv_each<E: From<KvRangeError>>(
    rows: &dyn Rows,
    (key, range_end): (&[u8], &[u8]),
    budget: &mut KvBudget,
    mut visit: impl FnMut(KvRow) -> Result<bool, E>,
) -> Result<(), E> {
    let mut take = |value: &[u8]| {
        budget.rows = budget.rows.checked_sub(1).ok_or(KvRangeError::TooLarge)?;
        visit(read::decode(Table::Kv, value).map_err(KvRangeError::from)?)
    };
    let (from, to) = bounds(key, range_end);
    let mut outcome = Ok(true);
    if range_end.is_empty() {
        outcome = rows
            .get(Table::Kv, key)
            .map_err(KvRangeError::from)?
            .map_or(outcome, |value| take(&value));
    } else if to.is_empty() || from < to {
        let scanned = rows.scan(Table::Kv, &from, &to, &mut |_, value| {
            outcome = take(value);
            matches!(outcome, Ok(true))
        });
        scanned.map_err(KvRangeError::from)?;
    }
    outcome.map(drop)
}

fn read_range(
    rows: &dyn Rows,
    request: &RangeRequest,
    budget: &mut KvBudget,
    counts_all: bool,
) -> Result<KvRange, KvRangeError> {
    let state = read::kv_state(rows)?;
    let at = readable_revision(&state, request.revision)?;
    let limit =
        usize::try_from(request.limit).ok().filter(|limit| *limit != 0).unwrap_or(usize::MAX);
    let range = KvRange { revision: state.revision, ..KvRange::default() };
    let mut reader = Reader { request, at, limit, counts_all, taken: 0, budget, range };
    let (from, mut to) = bounds(&request.key, &request.range_end);
    if request.range_end.is_empty() {
        rows.get(Table::Kv, &from)?.map_or(Ok(()), |value| reader.visit(&value))?;
    } else if to.is_empty() || from < to {
        reader.scan(rows, Table::Kv, &from, &to)?;
    } else {
        return Ok(reader.range);
    }
    if at < state.revision {
        if let Some(last) = reader.range.rows.last().filter(|_| !counts_all && reader.has_page()) {
            to = [last.get_key(), &[0]].concat();
        }
        let end = if to.is_empty() { Vec::new() } else { keys::kv_old_versions(&to) };
        reader.scan(rows, Table::KvOld, &keys::kv_old_versions(&from), &end)?;
    }
    reader.sort_and_limit();
    Ok(reader.range)
}

/// Returns the revision that `revision` means, and a hash of all keys as they were then. Reads all
/// versions.
pub fn kv_hash(rows: &dyn Rows, revision: i64) -> Result<(u64, u32), KvRangeError> {
    let at = readable_revision(&read::kv_state(rows)?, revision)?;
    let mut hash = 0_u32;
    for table in [Table::Kv, Table::KvOld] {
        read::each(rows, table, &[], &[], |row: KvRow| {
            if was_current(&row, at) {
                let digest = sha256(&encode(&KvRow { replaced: 0, ..row }));
                hash = hash
                    .wrapping_add(u32::from_be_bytes([digest[0], digest[1], digest[2], digest[3]]));
            }
            true
        })?;
    }
    Ok((at, hash))
}

/// Collects the keys of a range, and counts them.
struct Reader<'a> {
    request: &'a RangeRequest,
    at: u64,
    limit: usize,
    /// Whether it reads on when the page is full.
    counts_all: bool,
    /// Rows that were taken from the table that is read now.
    taken: usize,
    budget: &'a mut KvBudget,
    range: KvRange,
}

impl Reader<'_> {
    fn scan(
        &mut self,
        rows: &dyn Rows,
        table: Table,
        from: &[u8],
        to: &[u8],
    ) -> Result<(), KvRangeError> {
        let mut outcome = Ok(());
        self.taken = 0;
        rows.scan(table, from, to, &mut |_, value| {
            outcome = self.visit(value);
            outcome.is_ok() && (self.counts_all || !self.has_page())
        })?;
        outcome
    }

    /// Takes an encoded version.
    fn visit(&mut self, value: &[u8]) -> Result<(), KvRangeError> {
        let request = self.request;
        self.budget.rows = self.budget.rows.checked_sub(1).ok_or(KvRangeError::TooLarge)?;
        let is_complete = request.count_only || (self.has_page());
        if is_complete && self.at == self.range.revision {
            self.range.count += 1;
            return Ok(());
        }
        let mut row: KvRow = read::decode(Table::Kv, value)?;
        if !was_current(&row, self.at) {
            return Ok(());
        }
        self.range.count += 1;
        if is_complete || !passes(request, &row) {
            return Ok(());
        }
        if request.keys_only && request.sort_target != Target::VALUE {
            row.value = Vec::new();
            row.value_bytes = 0;
        }
        if self.range.rows.len() / 2 >= self.limit || self.budget.bytes < returned_bytes(&row) {
            self.sort_and_limit();
        }
        self.budget.bytes =
            self.budget.bytes.checked_sub(returned_bytes(&row)).ok_or(KvRangeError::TooLarge)?;
        self.range.rows.push(row);
        self.taken += 1;
        Ok(())
    }

    /// Whether later rows of this table can't be part of the response. One more row than the limit
    /// shows that there are more.
    fn has_page(&self) -> bool {
        is_in_order(self.request) && self.taken > self.limit
    }

    fn sort_and_limit(&mut self) {
        let request = self.request;
        let rows = &mut self.range.rows;
        rows.sort_by(|one, other| {
            let order = compare(request.sort_target, one, other);
            let order = if request.sort_order == Order::DESCEND { order.reverse() } else { order };
            order.then_with(|| one.key.cmp(&other.key))
        });
        if rows.len() > self.limit {
            self.range.more = true;
            self.budget.bytes +=
                rows.drain(self.limit..).map(|row| returned_bytes(&row)).sum::<usize>();
        }
    }
}

fn returned_bytes(row: &KvRow) -> usize {
    KV_ROW_MEMORY_BYTES + row.key.len() + row.value.len() + row.value_bytes as usize
}

fn passes(request: &RangeRequest, row: &KvRow) -> bool {
    let within = |value: u64, min: i64, max: i64| {
        let value = value as i64;
        (min == 0 || value >= min) && (max == 0 || value <= max)
    };
    within(row.revision, request.min_mod_revision, request.max_mod_revision)
        && within(row.created, request.min_create_revision, request.max_create_revision)
}

fn compare(target: Target, one: &KvRow, other: &KvRow) -> Ordering {
    match target {
        Target::KEY => one.key.cmp(&other.key),
        Target::VERSION => one.version.cmp(&other.version),
        Target::CREATE => one.created.cmp(&other.created),
        Target::MOD => one.revision.cmp(&other.revision),
        Target::VALUE => one.value.cmp(&other.value),
    }
}

/// Returns a version as etcd's clients know it. An out-of-line value is missing.
pub fn key_value(row: KvRow) -> KeyValue {
    KeyValue {
        key: row.key,
        value: row.value,
        create_revision: row.created as i64,
        mod_revision: row.revision as i64,
        version: row.version as i64,
        lease: row.lease,
        ..KeyValue::default()
    }
}
