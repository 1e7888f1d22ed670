//! The decision logic of the leading replica: scheduling, leases, node liveness, training rounds,
//! cron schedules and cleanup.
//!
//! The leader owns one [`Control`], feeds it row changes and inputs, and executes the [`Action`]s
//! that it returns. Every decision is a proposed command, which the state machine (crate
//! `state-machine`) checks again before it takes effect. State that is not in the rows, such as the
//! time of the last heartbeat, is lost when the leader changes.

#![cfg_attr(not(test), warn(clippy::disallowed_methods, clippy::disallowed_types))]

mod absence;
mod archives;
mod arrays;
mod artifact_expiry;
mod backlog;
mod clock;
mod config;
mod control;
mod cron;
mod deadlines;
mod deadlocks;
mod dependents;
mod drains;
mod gangs;
mod gpu_health;
mod growth;
mod jitter;
mod job_retention;
mod jobs;
mod kv_history;
mod kv_leases;
mod leases;
pub mod limits;
mod liveness;
mod newcomers;
mod outbox;
mod rounds;
mod scheduler;
mod schedules;
mod shards;
mod step_context;
mod stop_commands;
mod stops;
mod stragglers;
mod suspects;
mod takeovers;
mod time_limits;
mod timers;
mod trainers;
mod types;
mod verify;
mod view;

pub use config::Config;
pub use control::Control;
pub use cron::{Cron, CronError};
pub use jitter::Jitter;
pub use scheduler::{Gate, Placement, Plan, Planner};
pub use time_limits::START_TIMEOUT_PASSED;
pub use types::*;
