//! The decisions about a checkpoint folder. They use no clock, file or thread.
//!
//! Each `member` follows its `disk` with a `tracker`, and reports a `listing`. The `coordinator`
//! runs these steps on all listings:
//!
//! 1. `merge` them into the folder that one shared disk would have,
//! 2. `partition` that into saves,
//! 3. give each save a `verdict`,
//! 4. make a `draft` of the next snapshot.
//!
//! A report travels as `patches`. `share` says which files of a snapshot a member needs, `restore`
//! plans how its folder gets them, and `choice` says where the program resumes.

#![cfg_attr(not(test), warn(clippy::disallowed_methods, clippy::disallowed_types))]

pub mod choice;
pub mod coordinator;
mod deletions;
pub mod disk;
mod draft;
mod format;
mod gang;
mod hazards;
mod history;
mod incomplete;
mod judgement;
pub mod known;
mod latest;
pub mod listing;
pub mod member;
mod merge;
pub mod messages;
mod moves;
pub mod names;
mod part;
mod partial_copies;
mod partition;
pub mod patches;
pub mod record;
pub mod restore;
pub mod rules;
pub mod share;
mod teams;
mod tracker;
mod verdict;
mod version;
mod watchdog;

#[cfg(test)]
mod tests;
