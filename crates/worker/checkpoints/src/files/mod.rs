//! Reads and writes the checkpoint folder of one member.
//!
//! These functions follow the links that a program may put into a path. So a worker calls them with
//! the rights of the task's user.

pub mod chunks;
mod content;
pub mod open_files;
pub mod reads;
pub mod restore;
pub mod scan;
pub mod tracker;

#[cfg(test)]
mod tests;
