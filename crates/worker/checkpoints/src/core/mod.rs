//! The decisions about a checkpoint folder. They use no clock, file or thread.
//!
//! `listing`s of all members → `merge` → `partition` into saves → `verdict` for each save → a
//! `draft` of the next snapshot. `coordinator` runs these steps, and exchanges `messages` with the
//! members.

#![cfg_attr(not(test), warn(clippy::disallowed_methods, clippy::disallowed_types))]

pub mod coordinator;
pub mod draft;
mod format;
pub mod listing;
pub mod manifest;
mod merge;
pub mod messages;
mod partition;
pub mod paths;
pub mod rules;
mod verdict;

#[cfg(test)]
mod tests;
