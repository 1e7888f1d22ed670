//! Identities: how gridctl finds its own, and the commands that manage those of others.

pub mod group;
pub mod issue;
pub mod login;
pub(crate) mod lookup;
pub(crate) mod replica_list;
pub mod token;
pub mod usage;
