//! Commands for the rounds, gradients and models of train jobs.

pub(crate) mod archive;
pub(crate) mod assignment_holder;
pub(crate) mod assignments;
pub(crate) mod curves;
pub(crate) mod deadlines;
pub(crate) mod disputes;
pub(crate) mod gradients;
pub(crate) mod history;
pub(crate) mod hyperparameters;
pub(crate) mod init_role;
pub(crate) mod kept_rounds;
pub(crate) mod models;
pub(crate) mod offers;
pub(crate) mod origins;
pub(crate) mod program_changes;
pub(crate) mod quarantine;
pub(crate) mod round_retention;
pub(crate) mod round_settings;
pub(crate) mod round_times;
pub(crate) mod rounds;
pub(crate) mod row_cursors;
pub(crate) mod shard_states;
pub(crate) mod sites;
mod sketches;
mod skipped_steps;
pub(crate) mod trainers;
