//! Connects the checkpoint folder of an attempt to the cluster (decision 0080). The crate
//! `checkpoints` makes the decisions.
//!
//! `folder` restores the newest snapshot, into a `working_folder` or at an `absolute` path. Then
//! `member` follows the program until it has ended. It talks to the other members through
//! `mailbox`, and stores its files with `upload`. The first member also runs `coordination`.

mod absolute;
pub(crate) mod attempt;
mod claim;
mod coordination;
pub(crate) mod folder;
mod mailbox;
pub(crate) mod member;
mod upload;
mod working_folder;
