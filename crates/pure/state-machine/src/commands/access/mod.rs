//! Commands for tokens and quotas, and the rules that keep groups apart.

pub(crate) mod group_quotas;
pub(crate) mod groups;
pub(crate) mod owners;
pub(crate) mod secrets;
pub(crate) mod tokens;
