//! Tests of workerd with real processes.

mod bench;
mod harness;
mod hygiene;
mod input_trees;
mod metrics;
mod process_host;
mod tasks_own;
mod worker;
