//! The replicated state machine.
//!
//! ```
//! use raftgrid_proto::v1::{Command_oneof_kind, SubmitTask};
//! use raftgrid_state_machine::{MemRows, apply, command, encode_batch, views};
//!
//! let task_id = "first".into();
//! let task_type = "command".into();
//! let task = SubmitTask { task_id, task_type, task_data: b"{}".to_vec(), ..Default::default() };
//! let payload = encode_batch(1_000, vec![command(Command_oneof_kind::submit_task(task))]);
//! let mut rows = MemRows::default();
//! rows.write(&apply(&rows, 2, &[payload])?.changes);
//! assert!(views::get_task(&rows, "first")?.is_some());
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! The apply thread calls [`apply`] with each committed entry, and writes the [`Change`]s that it
//! returns. Other crates read the state through [`views`]. The scheduler uses the same
//! [`predicates`] as the commands, so that a plan is never refused for another reason.
//!
//! This crate uses no clock, thread, disk or random number. So the same entries give the same bytes
//! on every replica.
//!
//! [`check_invariants`] checks the whole state. Cheap invariants are also asserted where rows are
//! written, in `tables`.

#![cfg_attr(not(test), warn(clippy::disallowed_methods, clippy::disallowed_types))]

mod apply;
mod attempts;
mod attributes;
mod coding;
mod commands;
mod compute_hours;
mod digest;
mod disk_space;
mod error;
mod failures;
mod feed;
pub mod force_new_cluster;
mod gpus;
mod invariants;
pub mod keys;
mod kv_write;
mod ledger;
mod ledger_check;
pub mod limits;
mod machine;
pub mod migration;
mod next_version;
mod overlay;
mod position;
pub mod precondition;
pub mod predicates;
mod prefetch;
mod proposal;
mod quota;
mod quota_usage;
mod read;
mod reply;
mod requests;
mod round_policy;
mod row_cache;
pub mod rows;
mod tables;
mod text_limits;
mod versions;
pub mod views;
pub mod watched;

pub use apply::{Applied, apply, read_kv_txn};
pub use coding::Code;
pub use commands::{
    BUNDLE_KIND, InvalidTraining, InvalidTxn, LOG_KIND, SHARD_STATE_KIND, UPDATE_KIND,
    check_kv_txn, check_training, has_files, has_puts, lineage_inputs, may_hold, may_offer,
    minimum_version, report_digest, required_inputs_of_job, required_inputs_of_task,
    tasks_of_element,
};
pub use disk_space::is_allowed_when_full;
pub use error::ApplyError;
pub use invariants::check_invariants;
pub use kv_write::KvWrite;
pub use ledger::{
    ALGORITHM_ID, InputContribution, LEDGER_KIND, PLATFORM, RoundInputs, WITHDRAWN, chain_hash,
    known_model, newest_model_id, round_inputs_hash,
};
pub use ledger_check::{LedgerCheck, LedgerFault};
pub use next_version::NEWEST_KEY_BYTES_MAX;
pub use position::Position;
pub use proposal::{batch, command, command_for, encode_batch};
pub use quota::{OverQuota, within_quota};
pub use round_policy::{Nondeterministic, RoundPolicy, is_opening};
pub use rows::{Change, MemRows, Rows, RowsError, TABLES, Table, Visit};
pub use versions::{CLUSTER_VERSION, OWNERS_AND_RESULTS, QUICK_RESTARTS, RESTART_COSTS, TREES};
