//! Tests of the state machine: commands and queries over rows in memory.

mod arrays;
mod artifact_versions;
mod artifacts;
mod budgets;
mod coded_artifacts;
mod common;
mod dags;
mod dependencies;
mod group_quotas;
mod groups;
mod history;
mod holds;
mod hyperparameters;
mod jobs;
mod kv;
mod kv_txn;
mod lease_holder;
mod logs;
mod nodes;
mod older_attempts;
mod placement;
mod properties;
mod quarantine;
mod removal;
mod requests;
mod round_deadlines;
mod rounds;
mod schedules;
mod staleness;
mod tasks;
mod timeline;
mod tokens;
#[cfg(feature = "next-version")]
mod upgrade;
mod values;
mod views;
