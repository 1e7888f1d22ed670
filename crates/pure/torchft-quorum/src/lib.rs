//! The rules by which the members of a torchft job form quorums. torchft calls a member a replica.
//!
//! The leader keeps a [`Lighthouse`] for each job, and each endpoint keeps a [`Session`]. Together
//! they give all members the same quorum, even if answers are lost or the leader changes (decision
//! 0051). Times are microseconds of a monotonic clock.

#![cfg_attr(not(test), warn(clippy::disallowed_methods, clippy::disallowed_types))]

mod lighthouse;
pub mod limits;
mod requests;
mod session;
#[cfg(test)]
mod tests;

pub use lighthouse::{Draft, Full, Lighthouse, Membership};
pub use requests::{InvalidRequest, check_id, check_member, check_poll};
pub use session::Session;
