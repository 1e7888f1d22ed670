//! Reads and writes the checkpoint folder of one member.
//!
//! These functions follow the links that a program may put into a path. So a worker calls them with
//! the rights of the task's user.

pub mod capture;
mod content;
mod journal;
pub mod local_disk;
pub mod open_files;
mod pickles;
mod raw_events;
pub mod restore;
pub mod scan;

#[cfg(test)]
mod tests;
