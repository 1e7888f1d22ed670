//! Tests the planner alone, with constructed nodes and tasks.

mod preemption;
mod shares;
mod units;
mod world;
