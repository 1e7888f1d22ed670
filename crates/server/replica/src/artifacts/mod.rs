//! Artifacts of a replica: how their bytes are encoded, stored, repaired, moved and deleted.

pub(crate) mod chunks;
pub(crate) mod copies;
pub(crate) mod corrupt;
pub(crate) mod decode;
pub(crate) mod decode_locks;
pub(crate) mod derived;
pub(crate) mod encode;
pub(crate) mod gc;
pub(crate) mod incoming;
pub(crate) mod joined;
pub(crate) mod place;
pub(crate) mod priority;
pub(crate) mod repairing_reader;
pub(crate) mod rereplicate;
pub(crate) mod scrubber;
pub(crate) mod sources;
pub(crate) mod store;
pub(crate) mod tree_reader;
pub(crate) mod unresponsive;
