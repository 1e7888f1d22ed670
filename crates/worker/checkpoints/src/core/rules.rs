//! What a job says about its checkpoints.

use globset::{GlobBuilder, GlobMatcher};
use raftgrid_proto::v1::CheckpointSpec;
use raftgrid_trees::paths;

use crate::limits::QUIET_MS;

/// A marker or pattern that isn't a valid glob.
#[derive(Debug, thiserror::Error)]
#[error(transparent)]
pub struct InvalidGlob(#[from] globset::Error);

#[derive(Clone, Debug)]
pub struct Rules {
    marker: Option<GlobMatcher>,
    pattern: Option<GlobMatcher>,
    /// Time without a change after which a save of an unknown format is complete.
    pub quiet_ms: u64,
    /// The folder is in the working folder. So what it has beside a snapshot came with the code.
    pub is_private: bool,
    /// Members of the gang, or 1.
    pub members: u32,
    /// Processes on all members, if the worker starts them with torchrun.
    pub ranks: Option<u32>,
}

impl Rules {
    /// Fails if the marker or the pattern of `spec` is invalid.
    pub fn new(
        spec: &CheckpointSpec,
        members: u32,
        ranks: Option<u32>,
    ) -> Result<Self, InvalidGlob> {
        Ok(Self {
            marker: glob(&spec.marker)?,
            pattern: glob(&spec.pattern)?,
            quiet_ms: if spec.quiet_ms == 0 { QUIET_MS } else { spec.quiet_ms },
            is_private: !spec.path.starts_with('/'),
            members,
            ranks,
        })
    }

    /// Returns the quiet time, but not more than its default. Waits that must end use this one.
    pub(super) fn short_quiet_ms(&self) -> u64 {
        self.quiet_ms.min(QUIET_MS)
    }

    /// Returns the number of processes that write the folder, as far as it is known.
    pub fn writers(&self) -> u32 {
        self.ranks.unwrap_or(self.members)
    }

    pub(super) fn marker(&self) -> Option<&str> {
        self.marker.as_ref().map(|marker| marker.glob().glob())
    }

    pub(super) fn is_marker(&self, path: &str) -> bool {
        self.marker.as_ref().is_some_and(|marker| marker.is_match(paths::name(path)))
    }

    pub(super) fn has_pattern(&self) -> bool {
        self.pattern.is_some()
    }

    /// Whether the job's pattern matches the path, or its name.
    pub(super) fn matches_pattern(&self, path: &str) -> bool {
        let matches = |glob: &GlobMatcher| glob.is_match(path) || glob.is_match(paths::name(path));
        !path.is_empty() && self.pattern.as_ref().is_some_and(matches)
    }
}

fn glob(text: &str) -> Result<Option<GlobMatcher>, InvalidGlob> {
    if text.is_empty() {
        return Ok(None);
    }
    Ok(Some(GlobBuilder::new(text).literal_separator(true).build()?.compile_matcher()))
}
