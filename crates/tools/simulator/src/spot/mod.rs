//! Replays a trace of spot machines in virtual time, and measures the goodput of one training.
//!
//! The controllers, the state machine and the steps that trainers get are the code that ships.
//! Raft is left out, and transfers only take the time that `Costs` gives them. The trainers behave
//! like `job.rounds()` with a large state, or like a plain loop without evaluations if the job is
//! elastic.

mod control_plane;
mod costs;
mod fleet;
mod trace;
mod trainer;

pub use costs::Costs;
pub use fleet::{Outcome, replay};
pub use trace::{InvalidTrace, Trace};
