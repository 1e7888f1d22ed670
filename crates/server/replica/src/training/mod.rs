//! Training data: uploads, gradients, models, and the sum of a round.

pub(crate) mod acks;
pub(crate) mod aggregate;
pub(crate) mod archiver;
pub(crate) mod checkpoints;
mod confirmation;
mod disk_need;
pub(crate) mod gradient_target;
pub(crate) mod gradients;
mod holder_probe;
pub(crate) mod initial_model;
pub(crate) mod models;
mod recompute;
mod sliced_sum;
pub(crate) mod space_refusals;
pub(crate) mod steps;
mod update_parts;
pub(crate) mod uploads;
