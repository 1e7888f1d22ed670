//! `gridctl up`, `join` and `down`: this machine as a part of a secured cluster.
//!
//! A machine has one folder, and runs `workerd`. If it is a replica, it also runs `controld`. These
//! commands write the settings of the programs, start them, and make the calls that an admin would
//! make by hand. The programs know nothing about them.

mod daemon;
pub mod down;
pub mod flags;
mod home;
mod invitation;
pub mod invite;
pub mod join;
pub(crate) mod line;
mod member;
mod network;
mod python;
mod record;
pub(crate) mod recover;
mod replica;
mod replica_invitation;
mod report;
pub mod restore;
mod service;
mod settings;
mod start;
pub mod up;
mod worker;
