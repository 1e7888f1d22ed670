//! Tests of a single core, of a simulated group, and of the threaded runner.

mod alone;
mod commit;
mod hostile;
mod hostile_group;
mod lease;
mod membership;
mod options;
mod pack;
mod random;
mod reads;
mod recovery;
mod sim;
mod threads;
mod traps;
