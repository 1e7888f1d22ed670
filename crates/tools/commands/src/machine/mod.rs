//! `gridctl up`, `join` and `down`: this machine as a part of a secured cluster.
//!
//! A machine has one folder and one process: `workerd`, or `controld` with a worker inside. These
//! commands write the settings of that process, start it, and make the calls that an admin would
//! make by hand. The programs know nothing about them.

mod daemon;
pub mod down;
pub mod flags;
mod home;
pub mod invite;
pub mod join;
pub(crate) mod line;
mod network;
mod python;
mod record;
mod replica;
mod replica_invitation;
mod service;
mod settings;
pub mod up;
mod worker;
