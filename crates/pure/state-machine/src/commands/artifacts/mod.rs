//! Commands for artifacts and their names.

pub(crate) mod artifact_deletion;
pub(crate) mod artifact_use;
pub(crate) mod chunks;
pub(crate) mod derived_artifacts;
pub(crate) mod disk_quota;
pub(crate) mod holds;
pub(crate) mod name_versions;
pub(crate) mod names;
pub(crate) mod pinned_inputs;
pub(crate) mod recode;
pub(crate) mod sharing;
pub(crate) mod snapshots;
pub(crate) mod trees;
pub(crate) mod uploads;
