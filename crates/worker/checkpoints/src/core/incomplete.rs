//! The reasons why a save isn't stored, in the words that its user reads.

use raftgrid_trees::paths;

/// Why a save isn't complete yet.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Incomplete {
    #[error("{} is open for writing", paths::shown(.0))]
    Open(String),
    #[error("{} has no end", paths::shown(.0))]
    Torn(String),
    #[error("{0} is missing, or is left from an earlier save")]
    Lacks(String),
    #[error("{0} is missing, or is left from an earlier save")]
    LacksMarker(String),
    #[error("{} is newer than the file that marks the end of its save", paths::shown(.0))]
    AfterMarker(String),
    #[error(
        "{} keeps changing, and its format doesn't show the end of a save; name a marker or a \
         pattern, or a shorter quiet time",
        paths::shown(.0)
    )]
    NotQuiet(String),
    #[error("none of them matches the job's pattern")]
    NoMatch,
    #[error(
        "{} and {} are from different saves, because one machine has written more often; give each \
         save a folder of its own, such as step-500",
        paths::shown(.0),
        paths::shown(.1)
    )]
    Mixed(String, String),
    #[error(
        "member {} hasn't written its part beside {}, as it has in other saves; let all ranks save \
         together",
        .1,
        paths::shown(.0)
    )]
    LacksMember(String, u32),
    #[error(
        "{0} was copied or renamed without the part that member {1} has on its own disk; let each \
         rank write its file there, or use shared storage"
    )]
    Elsewhere(String, u32),
}

impl Incomplete {
    /// Whether the files show a mixed save, and not just one that is under way.
    pub(super) fn is_evidence(&self) -> bool {
        matches!(self, Self::Mixed(..) | Self::LacksMember(..) | Self::Elsewhere(..))
    }
}

pub(super) type Verdict = Result<(), Incomplete>;
