//! Connects the checkpoint folder of an attempt to the cluster (decision 0080). The crate
//! `checkpoints` makes the decisions.
//!
//! `folder` restores the newest snapshot with `download`, into a `working_folder` or at an
//! `absolute` path. Then `member` follows the program until it has ended. It talks to the other
//! members through `mailbox` and its `keys`, and stores its files with `upload`. The first member
//! also runs `coordination`.

mod absolute;
pub(crate) mod attempt;
mod claim;
mod coordination;
mod download;
pub(crate) mod folder;
mod keys;
mod mailbox;
pub(crate) mod member;
mod step_times;
mod upload;
mod working_folder;
