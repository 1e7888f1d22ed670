//! Commands for replicated keys and their leases.

pub(crate) mod compaction;
pub(crate) mod leases;
pub(crate) mod txn;
pub(crate) mod txn_check;
pub(crate) mod writes;
