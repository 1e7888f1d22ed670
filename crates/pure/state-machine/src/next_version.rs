//! A synthetic cluster version that no release has. It keeps upgrades tested.
//!
//! With the feature `next-version` this binary is "the next release": it knows cluster version 8,
//! in which keys may be longer. A binary without the feature is "the older release". Follow the
//! uses of [`SINCE`] to see what a new version has to touch.

use raftgrid_proto::limits::KV_KEY_BYTES_MAX;

/// The cluster version in which keys may be longer.
pub(crate) const SINCE: u64 = 8;

/// The longest key in bytes that this binary knows, whatever version the cluster has.
pub const NEWEST_KEY_BYTES_MAX: usize =
    if cfg!(feature = "next-version") { 2 * KV_KEY_BYTES_MAX } else { KV_KEY_BYTES_MAX };

/// Whether the key is too long for older versions.
#[cfg(feature = "next-version")]
pub(crate) fn is_long_key(key: &[u8]) -> bool {
    key.len() > KV_KEY_BYTES_MAX
}

/// The longest key in bytes. Apply asks with the cluster's version, not with the binary's.
pub(crate) fn key_bytes_max(cluster_version: u64) -> usize {
    if cluster_version >= SINCE { NEWEST_KEY_BYTES_MAX } else { KV_KEY_BYTES_MAX }
}
