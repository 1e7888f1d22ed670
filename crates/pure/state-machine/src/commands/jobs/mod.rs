//! Commands for jobs of all types, and for the schedules that start them.

pub(crate) mod arrays;
pub(crate) mod dag;
pub(crate) mod elements;
pub(crate) mod job_end;
pub(crate) mod job_phase;
pub(crate) mod job_spec;
pub(crate) mod job_types;
mod lineage;
mod outputs;
pub(crate) mod removal;
pub(crate) mod resumption;
pub(crate) mod scaling;
pub(crate) mod schedules;
mod script_ends;
mod stale_steps;
mod step_inputs;
pub(crate) mod stop;
pub(crate) mod submission;
pub(crate) mod trainings;
