//! The short commands for every day. Their names and defaults follow SkyPilot and Slurm.

pub mod cancel;
pub mod dashboard;
pub mod logs;
pub mod status;
