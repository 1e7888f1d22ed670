//! Tests clusters of real processes. It runs built `controld` binaries on real ports and disks,
//! injects faults under load, and checks the clients' histories with the simulator's checkers.
//!
//! The program `raftgrid-chaos` is the only user. No shipped program may depend on this crate.
//!
//! Timeouts don't decide whether a run succeeds, with one exception: after the last fault, the
//! cluster must recover within `limits::WAIT_TIMEOUT`.

pub mod bits;
pub mod calls;
pub mod clocks;
pub mod cluster;
mod delivery;
pub mod disks;
pub mod failures;
pub mod fault_run;
mod kv;
pub mod length;
pub mod limits;
pub mod load;
pub mod load_state;
pub mod members;
pub mod nemesis;
pub mod netns;
pub mod power;
pub mod proxy;
pub mod random;
pub mod record;
pub mod report;
pub mod soak;
mod soak_load;
pub mod storm;
pub mod train;
pub mod upgrade;
pub mod verdict;
pub mod worker;
