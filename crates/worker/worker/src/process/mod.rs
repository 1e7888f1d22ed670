//! The processes of an attempt, from the JSON of its task to its exit.

pub(crate) mod attempt;
pub mod confinement;
pub(crate) mod environment;
pub(crate) mod failure_reason;
pub(crate) mod gang;
pub mod guard;
mod island;
pub mod orphans;
pub(crate) mod output;
pub(crate) mod program;
pub mod shim;
pub(crate) mod spawner;
pub(crate) mod stage;
pub mod task_data;
