//! Tests the planner alone, with constructed nodes and tasks.

mod places;
mod preemption;
mod shares;
mod units;
mod world;
