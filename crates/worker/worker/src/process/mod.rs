//! The processes of an attempt, from the JSON of its task to its exit.

pub(crate) mod attempt;
pub mod confinement;
pub(crate) mod container;
pub(crate) mod control;
mod ending;
pub(crate) mod environment;
pub(crate) mod failure_reason;
pub(crate) mod gang;
pub(crate) mod helper;
mod island;
mod members;
pub mod orphans;
pub(crate) mod output;
mod pipes;
pub(crate) mod program;
pub mod reaper;
mod redaction;
pub mod shim;
pub(crate) mod spawner;
pub(crate) mod stage;
mod supervisor;
pub mod task_data;
mod task_inputs;
mod termination;
