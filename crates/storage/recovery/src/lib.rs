//! Starts a new cluster from the state of another one: from a replica after a majority was lost
//! ([`recover()`]), or from a backup ([`restore()`]).
//!
//! The new cluster starts from its own snapshot, with a new cluster id. The index and term of the
//! snapshot are above all that the old cluster can have reached. So no position that the old
//! cluster assigned (a lease epoch or an artifact id) is assigned again, and old replicas are
//! ignored.
//!
//! Both take the data of commit 210795f6, and so does [`migrate()`] at the start of a replica.

mod base;
mod migrate;
mod recover;
mod replay;
mod restore;

pub use base::new_cluster_id;
pub use migrate::migrate;
pub use recover::{CommittedArtifact, Recovered, Recovery, recover};
pub use restore::{Restoration, RestoreFile, Restored, Settle, restore};
