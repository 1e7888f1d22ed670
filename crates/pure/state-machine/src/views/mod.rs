//! Reads the replicated state, for all other crates.
//!
//! A list with a `group` has only the rows of that group. `None` stands for all groups.

mod archive;
mod artifacts;
mod audit;
mod checkpoints;
mod chunks;
mod cluster;
mod compute_hours;
mod curves;
mod data_rows;
mod demand;
mod donors;
mod encoded;
mod explain;
mod failures;
mod groups;
mod jobs;
mod kv;
mod kv_events;
mod kv_range;
mod largest;
mod logs;
mod nodes;
mod open_round;
mod peers;
mod queues;
mod replay;
mod schedules;
mod secrets;
mod sharing;
mod tasks;
mod timeline;
mod tokens;
mod unrunnable;
mod verdict;

pub use archive::{NextSegment, job_ledger, next_segment};
pub(crate) use archive::{archived_rows, first_archived_row};
pub(crate) use artifacts::find_model;
pub use artifacts::{
    ArtifactPage, artifact_info, artifact_row, artifact_rows, artifact_rows_from, artifact_usage,
    artifact_versions, artifact_with_names, explain_missing_artifact, find_artifact,
    list_artifacts, model_version_of, principal_bytes, replica_usage,
};
pub use audit::audit;
pub use checkpoints::{job_checkpoints, task_checkpoints};
pub use chunks::{client_address, locate_chunk};
pub use cluster::{digest, members, members_with_removed, meta};
pub use compute_hours::group_usage;
pub use curves::job_curves;
pub use data_rows::row_cursor;
pub use demand::{Shape, demand};
pub use donors::{donor, was_absent};
pub use encoded::EncodedTask;
pub use explain::explain_task;
pub use failures::job_failures;
pub(crate) use groups::group_limit;
pub use groups::{get_group, is_in_group, list_groups, tasks_left};
pub use jobs::waiting_task;
pub use jobs::{
    JobPage, assignments, assignments_of_epoch, contribution_of, contributions, element_counts,
    expected_inputs_hash, first_model_maker, get_job, get_round, job_row, job_row_by_sequence,
    job_rows, list_jobs, next_elements, previous_contribution, round_of, shown_tasks,
    sync_messages,
};
pub use kv::{KvPage, kv, kv_bytes, kv_lease, kv_leases, kv_of_lease, kv_rows, kv_state, list_kv};
pub use kv_events::{KvEvent, kv_change_after, kv_events, kv_version};
pub(crate) use kv_range::bounds;
pub(crate) use kv_range::kv_each;
pub use kv_range::{
    KvBudget, KvCount, KvRange, KvRangeError, key_value, kv_hash, kv_page, kv_range,
};
pub use largest::largest;
pub use logs::{log_piece_before, log_piece_from};
pub use nodes::{NodePage, get_node, list_nodes, node_row, node_rows};
pub use open_round::open_round;
pub use peers::peers;
pub use queues::{get_queue, list_queues};
use raftgrid_proto::limits::PAGE_ROWS_MAX;
pub use replay::job_replay;
pub use schedules::{SchedulePage, list_schedules, schedule_row};
pub use secrets::{list_secrets, secret_ciphertext};
pub use sharing::is_shared_with;
pub use tasks::{
    TaskFilter, TaskPage, count_tasks, encoded_task, get_task, list_encoded_tasks, list_tasks,
    task_row, task_rows, tasks_of_job, tasks_of_node,
};
pub use tokens::{has_expired, list_tokens, token_row};
pub use unrunnable::why_unrunnable;
pub(crate) use verdict::{comparisons, why_irreproducible};

use crate::keys;
use crate::limits::PAGE_BYTES_MAX;
use crate::read;
use crate::rows::{Rows, RowsError, Table, Visit};

/// The order of a list.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Order {
    #[default]
    OldestFirst,
    NewestFirst,
}

/// A place in a list with rising numbers as keys.
#[derive(Clone, Copy)]
struct Cursor {
    order: Order,
    /// The number that was read last.
    after: Option<u64>,
}

impl Cursor {
    fn new(token: &[u8], order: Order) -> Result<Self, ListError> {
        match token.len() {
            0 | 8 => Ok(Self { order, after: keys::last_number(token) }),
            _ => Err(ListError::Token),
        }
    }

    fn token(self) -> Vec<u8> {
        self.after.map(keys::number).unwrap_or_default()
    }

    /// Visits the further rows of a table in which the numbers follow `prefix`.
    fn scan(
        self,
        rows: &dyn Rows,
        table: Table,
        prefix: &[u8],
        visit: Visit<'_>,
    ) -> Result<(), RowsError> {
        let last = self.after.map(|last| [prefix, &keys::number(last)].concat());
        let end = keys::after_prefix(prefix);
        match self.order {
            Order::OldestFirst => rows.scan(
                table,
                &last.map_or(prefix.to_vec(), |key| [&key[..], &[0]].concat()),
                &end,
                visit,
            ),
            Order::NewestFirst => rows.scan_back(table, prefix, &last.unwrap_or(end), visit),
        }
    }

    /// Like `scan` without a prefix, with decoded rows.
    fn each<M: protobuf::Message>(
        self,
        rows: &dyn Rows,
        table: Table,
        mut visit: impl FnMut(M) -> bool,
    ) -> Result<(), RowsError> {
        let mut result = Ok(());
        self.scan(rows, table, &[], &mut |_, row| {
            read::decode(table, row)
                .map(&mut visit)
                .map_err(|error| result = Err(error))
                .unwrap_or(false)
        })?;
        result
    }
}

/// Returns the number of rows in a page. A limit of 0 means the maximum.
fn page_rows(limit: usize) -> usize {
    if limit == 0 { PAGE_ROWS_MAX as usize } else { limit.min(PAGE_ROWS_MAX as usize) }
}

/// Counts the rows and bytes of a page.
#[derive(Default)]
struct PageSize {
    rows: usize,
    bytes: usize,
}

impl PageSize {
    /// Whether a row of this size fits. The first row always does.
    fn fits(&self, bytes: usize, rows_max: usize) -> bool {
        self.rows == 0 || (self.rows < rows_max && self.bytes + bytes <= PAGE_BYTES_MAX)
    }

    /// Adds a row if it fits, and returns whether it did.
    fn add(&mut self, bytes: usize, rows_max: usize) -> bool {
        let fits = self.fits(bytes, rows_max);
        if fits {
            self.rows += 1;
            self.bytes += bytes;
        }
        fits
    }
}

/// Why a list can't be read.
#[derive(Debug, Clone, thiserror::Error)]
pub enum ListError {
    /// The page token is invalid.
    #[error("page_token: not from an earlier page")]
    Token,
    /// The tables can't be read. The replica must stop.
    #[error(transparent)]
    Rows(#[from] RowsError),
}
