//! A log, a state machine and a disk in memory, for tests. A crash loses writes that were not
//! synced.

mod disk;
mod machine;

pub use disk::{MemoryDisk, MemoryLog, MemoryReader, MemorySyncer, Tables};
pub use machine::MemoryMachine;
