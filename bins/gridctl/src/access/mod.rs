//! Identities: how gridctl finds its own, and the commands that manage those of others.

pub(crate) mod group;
pub(crate) mod issue;
pub(crate) mod login;
pub(crate) mod lookup;
pub(crate) mod token;
