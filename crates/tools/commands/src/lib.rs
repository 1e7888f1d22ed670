//! The commands of `gridctl`. Each noun has a file or a folder, with a type for its arguments and a
//! function `run`. Several commands share [`audit`] and [`plots`].
//!
//! A command calls the control plane and prints its answers. It decides nothing about tasks, jobs
//! or rounds. Like a program, it may handle Ctrl-C and end the process.

pub mod access;
pub mod audit;
pub mod cluster;
pub mod context;
pub mod daily;
pub mod data;
pub mod global_options;
pub mod job;
mod limits;
pub mod local;
pub mod machine;
mod packing;
pub mod plots;
pub mod task;
